"""Claims each argument with the SQLAlchemy recipe. See ../orms.rs."""

import os
import sys
from datetime import datetime, timezone

from recipe import ProcessedEvent, claim
from sqlalchemy import create_engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

engine = create_engine(os.environ["DATABASE_URL"].replace("postgres:", "postgresql+psycopg:", 1))
for event_id in sys.argv[1:]:
    processed_at = None if event_id == "pending" else datetime.now(timezone.utc)
    try:
        with Session(engine) as session, session.begin():
            is_new = claim(session, event_id, processed_at)
            session.get_one(ProcessedEvent, event_id)
        print("processed" if is_new else "duplicate")
    except IntegrityError as error:
        print(error.orig.sqlstate)
