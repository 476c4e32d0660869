"""An idempotent consumer that uses psycopg.

Each command-line argument is a message id, and simulates one delivery from a broker:

    python3 consumer.py 0199a0c5-53c4-7d2c-9f3e-6f2f6c1b8a10
"""

import os
import sys

import psycopg
from psycopg.pq import TransactionStatus

CLAIM = "insert into inbox (message_id, topic) values (%s, %s) on conflict do nothing"


def process(connection, message_id, topic, work):
    """Does the work of a message once. If this raises, retry or exit. Otherwise acknowledge."""
    with connection.transaction():
        is_new = connection.execute(CLAIM, (message_id, topic)).rowcount == 1
        if is_new:
            work(connection)
        if connection.info.transaction_status == TransactionStatus.INERROR:
            raise RuntimeError("the work caught a database error")
    return is_new


def handle_order(connection):
    """Your statements, in the same transaction."""


def main():
    with psycopg.connect(os.environ["DATABASE_URL"], autocommit=True) as connection:
        for message_id in sys.argv[1:]:
            is_new = process(connection, message_id, "orders", handle_order)
            print("processed" if is_new else "duplicate")


if __name__ == "__main__":
    main()
