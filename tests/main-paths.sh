# shellcheck shell=bash disable=SC2034 # The scripts that source this file use its variable.
# The behaviour tests that tests/quick selects: the main path of each feature. A name selects each
# test that contains it. .ci/run runs the others afterwards.
main_paths=(
    # Partitions, their removal, and the guard
    operations::first_start::{a_first_look,the_quickstart,the_inbox_is_created_once_the_database}
    operations::runs::{a_detach,a_partition_without,an_expired,eight_instances}
    operations::expired_partitions::the_service_removes
    operations::policies::{a_dropped_inbox,a_shortened_retention}
    operations::databases::{each_database,the_service_starts}
    operations::repair::a_repair_
    operations::uuidv7::{an_adopted_empty_table,new_partitions_continue}
    operations::upgrades::an_upgrade_that_fails
    guard::{duplicates::,filter::a_merge,lock_timeouts::each_lock,midnight::}
    uniqueness::{absence,uuid_keys}::
    # Retention holds and pauses
    operations::holds::a_paused_run
    operations::saved_rows::replayed_and_deleted_rows
    # The health status
    health::{alarms,webhook}::
    health::history::{an_outage_of_the_database,the_api_changes}
    health::test_inserts::{a_constraint_that,the_test_insert_leaves}
    health::incidents::{a_dropped_partition,a_run_gives,a_truncated_partition}
    health::numbers::only_committed_messages
    # Adoption and undo
    adopt::{an_inbox_that_is_handed_back,grants_checks_keys}
    adopt::dry_run::{a_dry_run_says,nothing_changes}
    adopt::keys::{serial_ids::after_an_import,the_key_is_chosen}
    adopt::watch::the_watch_finds_each_statement
    adopt::undo::the_table_of_init
    identity::unmanage::a_copy_is_named
    neighbours::dumps::
    # The command line, the API and the web UI
    interfaces::{removal_dates::each_partition,web_ui::}
    interfaces::cli::plan::{a_preview,plan_,the_sql_of_a_dry_run}
    interfaces::cli::{a_message_is_found,init_prints,operators_can,the_exit_code,wrong_input}
    interfaces::http::{a_message_is_found,a_partition_on_hold,a_run_can_be,access::,errors_are}
    # The library
    consumer::{a_batch_is_processed,a_lost_answer,a_message_is_processed,time_limit::}
    consumer::{an_sql_error,storm::,transactions_that_collide}
    broker::{acknowledgements::unacknowledged,batches::,example::,health::}
    broker::handlers::{a_handler_cannot_commit,random_handlers}
    broker::names::a_second_name
    broker::pause::a_migration_that_adds
    broker::rules::{a_postponed_message,nothing_is_acknowledged,poison_of_each_kind}
)
