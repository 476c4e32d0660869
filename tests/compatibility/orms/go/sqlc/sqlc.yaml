version: "2"
sql:
  - engine: postgresql
    schema: migration.sql
    queries: query.sql
    gen:
      go: { out: db, sql_package: pgx/v5 }
