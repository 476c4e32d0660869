//! The example in the documentation of `MemorySource`, which includes the same file.

include!("example/handler_test.rs");

#[tokio::test]
async fn the_example_of_a_handlers_test_passes_on_an_empty_database() {
    let database = crate::support::database().await;
    let example = a_malformed_order_is_dead_lettered(database.pool.clone());
    let result = tokio::time::timeout(crate::support::PATIENCE, example).await;
    result.unwrap().unwrap();
}
