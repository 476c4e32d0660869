"""Prints the changes that Alembic proposes for a new model, without and with the recipe."""

import os

from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from env import include_object
from recipe import Base
from sqlalchemy import Column, Integer, Table, create_engine

Table("orders", Base.metadata, Column("id", Integer))
engine = create_engine(os.environ["DATABASE_URL"].replace("postgres:", "postgresql+psycopg:", 1))
with engine.connect() as connection:
    for name, options in {
        "default": {},
        "recipe": {"include_object": include_object},
        "recipe, all schemas": {"include_object": include_object, "include_schemas": True},
    }.items():
        context = MigrationContext.configure(connection, opts=options)
        for change in compare_metadata(context, Base.metadata):
            print(f"{name}: {change[0]} {change[-1].name}")
