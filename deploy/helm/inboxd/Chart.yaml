apiVersion: v2
name: inboxd
description: Keeps the daily partitions of PostgreSQL inbox tables, which deduplicate messages
type: application
version: 0.16.0
appVersion: 0.16.0
