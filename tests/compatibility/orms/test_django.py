"""Runs two tests with Django's test runner, which flushes the database after each."""

import os
import sys

import django
from django.conf import settings
from django.db import connection
from django.test import TransactionTestCase
from django.test.runner import DiscoverRunner
from psycopg.conninfo import conninfo_to_dict

class InboxTest(TransactionTestCase):
    def test_first(self):
        from shop.models import claim

        self.assertEqual([claim("one", None), claim("one", None)], [True, False])
        with connection.cursor() as cursor:
            cursor.execute("select inbox_day from processed_events")

    test_second = test_first

if __name__ == "__main__":
    options = conninfo_to_dict(os.environ["DATABASE_URL"])
    name = options.pop("dbname")
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "OPTIONS": options}
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
    django.setup()
    sys.exit(DiscoverRunner(interactive=False).run_tests(["test_django"]))
