//! The recipes for Go, with the drivers in `go/`.

use super::*;

/// Builds the driver in a folder after these commands, and checks it.
async fn check(folder: &str, files: &[(&str, &str)], generate: &[&str]) {
    let application = Application::with(files).await;
    for command in generate {
        application.execute(command).await;
    }
    let build = format!("nice go -C go build -mod=mod -o ../claim ./{folder}");
    application.execute(&build).await;
    application
        .assert_each_event_is_processed_once("env ./claim")
        .await;
}

/// One test, so that the packages which they share are compiled only once.
#[tokio::test]
async fn pgx_gorm_and_bun_process_each_event_once() {
    for heading in ["pgx", "GORM", "bun"] {
        let folder = heading.to_lowercase();
        let driver = format!("go/{folder}/main.go");
        check(&folder, &[(&driver, recipe(heading, "go"))], &[]).await;
    }
}

#[tokio::test]
#[ignore = "builds a code generator"]
async fn sqlc_processes_each_event_once() {
    let files = [
        (
            "go/sqlc/migration.sql",
            recipe("Using an inbox from an ORM", "sql"),
        ),
        ("go/sqlc/query.sql", recipe("sqlc", "sql")),
        ("go/sqlc/main.go", recipe("sqlc", "go")),
    ];
    let generate = "go -C go/sqlc run github.com/sqlc-dev/sqlc/cmd/sqlc@v1.31.1 generate";
    check("sqlc", &files, &[generate]).await;
}

#[tokio::test]
#[ignore = "builds a code generator"]
async fn ent_processes_each_event_once() {
    let blocks = recipes("ent", "go");
    let files = [
        ("go/ent/ent/schema/schema.go", blocks[0]),
        ("go/ent/main.go", blocks[1]),
    ];
    let generate = "env GOFLAGS=-mod=mod go -C go/ent \
        run entgo.io/ent/cmd/ent generate --feature sql/upsert ./ent/schema";
    check("ent", &files, &[generate]).await;
}
