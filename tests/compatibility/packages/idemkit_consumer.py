"""Delivers a new message twice every 8 seconds to idemkit, until standard input is closed.

Prints "working" after the first message, and fails at the first error. With the argument "init" it
only creates the table. See ../packages.rs.
"""

import asyncio
import os
import select
import sys

from idemkit import ConsumerAction, IdempotentConsumer, PostgresBackend, QueueConfig
from idemkit.backends.postgres import init_pg

URL = os.environ["DATABASE_URL"]
MAX_MESSAGES = 10_000
PAUSE_SECONDS = 8


async def consume():
    processed = []
    config = QueueConfig(dedup_id=str, visibility_timeout_seconds=120, receive_count=lambda _: 1)
    async with PostgresBackend.from_url(URL) as backend:
        consumer = IdempotentConsumer(backend=backend, config=config, handler=processed.append)
        for number in range(MAX_MESSAGES):
            # The last message begins after the input was closed.
            is_last = select.select([sys.stdin], [], [], PAUSE_SECONDS if number else 0)[0]
            processed.clear()
            for _ in range(2):
                result = await consumer.dispatch(number)
                assert result.action is ConsumerAction.ACK and result.error is None, result
            assert processed == [number], processed
            if number == 0:
                print("working", flush=True)
            if is_last:
                return
    sys.exit("standard input was never closed")


asyncio.run(init_pg(URL) if sys.argv[1:] == ["init"] else consume())
