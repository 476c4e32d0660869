//! The recipes for Java, with the drivers in `java/`.

use super::*;

const CLASS_PATH: &str = "-cp classes:/var/tmp/inboxd-java-orms/*";

/// Compiles the driver with this class, and returns the command that runs it.
async fn compile(application: &Application, class: &str) -> String {
    let options = format!("{CLASS_PATH} -parameters -proc:none -sourcepath generated -d classes");
    let javac = format!("javac {options} java/Driver.java java/{class}.java");
    application.execute(&javac).await;
    format!("java -XX:TieredStopAtLevel=1 {CLASS_PATH} shop.{class}")
}

#[tokio::test]
async fn spring_data_jpa_processes_each_event_once() {
    let files = [("java/Jpa.java", recipe("Spring Data JPA", "java"))];
    let application = Application::with(&files).await;
    let driver = compile(&application, "Jpa").await;
    application
        .assert_each_event_is_processed_once(&driver)
        .await;
}

#[tokio::test]
async fn jdbc_client_processes_each_event_once() {
    let application = Application::with(&[("java/Jdbc.java", recipe("JdbcClient", "java"))]).await;
    let driver = compile(&application, "Jdbc").await;
    application
        .assert_each_event_is_processed_once(&driver)
        .await;
}

#[tokio::test]
async fn jooq_processes_each_event_once_with_code_that_was_generated_from_an_inbox() {
    let files = [
        ("java/jooq.xml", recipe("jOOQ", "xml")),
        ("java/Jooq.java", recipe("jOOQ", "java")),
    ];
    let application = Application::with(&files).await;
    let model = Application::with(&[]).await;
    model.adopt().await;
    let url = jdbc_url(&model.scenario.app);
    let generator = "org.jooq.codegen.GenerationTool java/jooq.xml";
    let generate = format!("java {CLASS_PATH} -Djooq.codegen.jdbc.url={url} {generator}");
    application.execute(&generate).await;

    let driver = compile(&application, "Jooq").await;
    application
        .assert_each_event_is_processed_once(&driver)
        .await;
}
