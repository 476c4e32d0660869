//! The hooks for test runners that build their own databases. Each driver fails unless its tests
//! meet an inbox.

use super::*;

async fn application_with(files: &[(&str, &str)]) -> Application {
    let application = Application::with(files).await;
    let admin = &application.scenario.admin;
    admin.execute("alter role app createdb").await;
    application
}

#[tokio::test]
async fn djangos_test_runner_meets_an_inbox_also_after_a_flush() {
    let files = [
        ("shop/__init__.py", ""),
        ("shop/models.py", recipe("Django", "python")),
        ("shop/apps.py", recipe("Django's test database", "python")),
    ];
    let application = application_with(&files).await;
    let printed = application.execute("python3 test_django.py").await;
    assert!(printed.contains(&"Found 2 test(s).".into()), "{printed:?}");
}

#[tokio::test]
async fn parallel_rails_workers_meet_an_inbox() {
    let files = [
        ("structure.sql", recipe("Using an inbox from an ORM", "sql")),
        ("recipe.rb", recipe("ActiveRecord", "ruby")),
        ("test_helper.rb", recipe("Parallel tests in Rails", "ruby")),
    ];
    let application = application_with(&files).await;
    let printed = application.execute("ruby test_rails.rb").await.join("\n");
    assert!(
        printed.contains("4 runs, 4 assertions, 0 failures"),
        "{printed}"
    );
}
