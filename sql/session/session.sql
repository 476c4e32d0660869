-- session: gives every inboxd session the same settings, whatever the role or database defaults
-- are.
set statement_timeout = {STATEMENT_TIMEOUT};
set lock_timeout = {LOCK_TIMEOUT};
set search_path = pg_catalog, pg_temp;
-- This setting exists from PostgreSQL 17 on.
select set_config('transaction_timeout', '0', false)
where current_setting('transaction_timeout', true) is not null;
set exit_on_error = off;
set array_nulls = on;
-- inboxd recognises its own sessions by this name. A pooler may have changed it.
set application_name = inboxd;
set default_transaction_isolation = 'read committed';
set standard_conforming_strings = on;
set client_min_messages = warning;
set default_tablespace = '';
set jit = off;
set vacuum_cost_delay = '2ms';  -- a freeze spares the disk as autovacuum does
set quote_all_identifiers = off;
set idle_session_timeout = 0;
-- If row-level security hid rows while the filter is built, their duplicates would be accepted.
-- With this setting, such a query fails instead.
set row_security = off;
-- Health checks and maintenance must go on while a synchronous standby is down. This is safe,
-- because a consumer's later commit waits until the standby has inboxd's earlier commits too.
set synchronous_commit = local;
set tcp_keepalives_idle = 30;
set tcp_keepalives_interval = 10;
set tcp_keepalives_count = 3
