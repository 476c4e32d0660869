apiVersion: v2
name: inboxd
description: Keeps the daily partitions of PostgreSQL inbox tables, which deduplicate messages
type: application
version: 0.15.0
appVersion: 0.15.0
