-- session: the same settings everywhere, whatever the role or the database prescribes.
set statement_timeout = {STATEMENT_TIMEOUT};
set lock_timeout = {LOCK_TIMEOUT};
set search_path = pg_catalog, pg_temp;
set default_transaction_isolation = 'read committed';
set standard_conforming_strings = on;
set client_min_messages = warning;
set default_tablespace = '';
set jit = off;
set quote_all_identifiers = off;
set idle_session_timeout = 0;
-- A policy that hides rows from the filter would let duplicates through. This makes it an error.
set row_security = off;
-- Checks and runs must go on while a synchronous standby is down. A consumer's later commit still
-- waits until the standby has ours too.
set synchronous_commit = local;
set tcp_keepalives_idle = 30;
set tcp_keepalives_interval = 10;
set tcp_keepalives_count = 3
