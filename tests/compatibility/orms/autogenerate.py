"""Prints the changes that Alembic proposes for a new model, without and with the recipe."""

import os

from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from env import include_name, include_object
from recipe import Base
from sqlalchemy import Column, Integer, Table, create_engine

Table("orders", Base.metadata, Column("id", Integer))
engine = create_engine(os.environ["DATABASE_URL"].replace("postgres:", "postgresql+psycopg:", 1))
filters = {"include_name": include_name, "include_object": include_object}
with engine.connect() as connection:
    for name, options in {
        "default": {},
        "recipe": filters,
        "recipe, all schemas": filters | {"include_schemas": True},
    }.items():
        context = MigrationContext.configure(connection, opts=options)
        changes = compare_metadata(context, Base.metadata)
        for line in sorted(f"{name}: {change[0]} {change[-1].name}" for change in changes):
            print(line)
