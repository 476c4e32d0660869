"""Runs the migrations of django-outbox-pattern, and delivers each argument to its consumer.

Prints "processed", "skipped" or "rejected" for each message. See ../packages.rs.
"""

import os
import sys

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(os.environ["DATABASE_URL"])
name = options.pop("dbname")
database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "OPTIONS": options}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["django_outbox_pattern"])
django.setup()
call_command("migrate", verbosity=0)

from django_outbox_pattern.consumers import Consumer

processed = set()


class Broker:
    """Replaces the STOMP connection, and prints the consumer's answers."""

    def set_listener(self, name, listener):
        pass

    def ack(self, message_id):
        print("processed" if message_id in processed else "skipped")

    def nack(self, message_id, requeue):
        print("rejected")


@transaction.atomic
def process(payload):
    payload.save()
    processed.add(payload.headers["message-id"])


consumer = Consumer(Broker(), "guest", "guest")
consumer.callback = process
for message_id in sys.argv[1:]:
    processed.clear()
    consumer.handle_incoming_message("{}", {"message-id": message_id})
