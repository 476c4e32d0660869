"""Claims each argument with the Django recipe. See ../orms.rs."""

import os
import sys

import django
from django.conf import settings
from django.db import IntegrityError, transaction
from django.utils import timezone
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(os.environ["DATABASE_URL"])
name = options.pop("dbname")
database = {"ENGINE": "django.db.backends.postgresql", "NAME": name, "OPTIONS": options}
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
django.setup()

from shop.models import ProcessedEvent, claim

for event_id in sys.argv[1:]:
    try:
        with transaction.atomic():
            is_new = claim(event_id, None if event_id == "pending" else timezone.now())
            ProcessedEvent.objects.get(pk=event_id)
        print("processed" if is_new else "duplicate")
    except IntegrityError as error:
        print(error.__cause__.sqlstate)
