//! TLS, with certificates from OpenSSL.

use crate::support::{Database, Server, eventually, inboxd, succeeded};

/// Creates two authorities, `right` and `wrong`, and the flags for the server's certificate.
const AUTHORITIES: &str = "set -e; key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
    for name in right wrong; do
        openssl req -x509 $key -subj /CN=$name -keyout $name.key -out $name
    done
    server='-subj /CN=localhost -keyout data/server.key'
    signed='-CA right -CAkey right.key'
    leaf='-addext basicConstraints=CA:FALSE'
    host='-addext subjectAltName=DNS:localhost'";

/// The flags for a version 1 certificate. OpenSSL needs the second one from 3.2 on.
const VERSION_1: &str = "-config /dev/null $(openssl req -help 2>&1 | grep -o -e -x509v1)";

/// Starts a server with the certificate that this script prints.
fn server_with(certificate: &str) -> Server {
    let server = Server::start(&[]);
    let script = format!(
        "{AUTHORITIES}; ({certificate}) >data/server.crt; chown --reference=data data/server.key"
    );
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", &script]).current_dir(&server.folder);
    succeeded(shell.output().unwrap());
    server.configure("ssl", "on");
    server.stop();
    server.resume();
    server
}

fn database_at(server: &Server, host: &str, query: &str) -> Database {
    let port = server.port;
    Database::at(&format!(
        "postgres://postgres@{host}:{port}/postgres?{query}"
    ))
}

#[tokio::test]
async fn the_error_for_a_certificate_that_only_psql_accepts_says_which_one_is_needed() {
    for (flags, root, requirement) in [
        ("$host", "data/server.crt", "CA:FALSE"),
        ("$signed $leaf", "right", "subjectAltName"),
        (
            "$signed $leaf $host -pkeyopt ec_paramgen_curve:secp521r1",
            "right",
            "P-256",
        ),
    ] {
        let server = server_with(&format!("openssl req -x509 $key $server {flags}"));
        let root = server.folder.join(root);
        let query = format!("sslmode=verify-full&sslrootcert={}", root.display());
        let database = database_at(&server, "localhost", &query);
        database.psql("").await.unwrap();

        inboxd(&database, &["init"])
            .run()
            .await
            .fails(1, requirement);
        let status = inboxd(&database, &["status"]).run().await.stdout;
        assert!(status.contains(requirement), "{status}");
        assert!(!status.contains("is running"), "{status}");
    }
}

#[tokio::test]
async fn the_log_says_once_that_a_version_1_certificate_has_led_to_a_connection_without_tls() {
    let server = server_with(&format!("openssl req -x509 $key $server {VERSION_1}"));
    let preferred = database_at(&server, "localhost", "");
    let log = inboxd(&preferred, &["init"]).run().await.success().stderr;
    assert_eq!(log.matches("without TLS").count(), 1, "{log}");
    assert!(log.contains("version 3"), "{log}");

    let required = database_at(&server, "localhost", "sslmode=require");
    inboxd(&required, &["run"])
        .run()
        .await
        .fails(1, "version 3");
}

#[tokio::test]
async fn a_fault_in_a_file_of_the_client_is_not_blamed_on_the_server() {
    let server = server_with(&format!(
        "openssl req -x509 $key -subj /CN=old -keyout old.key -out old {VERSION_1}
         openssl req -x509 $key -subj /CN=alien -keyout alien.key -out alien $leaf
         sed 3d right >damaged
         openssl req -x509 $key $server $signed $leaf $host"
    ));
    let folder = server.folder.display();
    server.configure("ssl_ca_file", &format!("{folder}/right"));
    server.stop();
    server.resume();

    let unusable = "Check the PEM files";
    for (query, cause) in [
        ("sslmode=verify-full&sslrootcert=@", "given in sslrootcert"),
        // An unreadable file is no reason to connect without TLS.
        ("sslcert=@/missing&sslkey=@/old.key", "given in sslcert"),
        ("sslcert=@/old&sslkey=@/missing", "given in sslkey"),
        ("sslmode=verify-full&sslrootcert=@/damaged", unusable),
        ("sslmode=require&sslcert=@/old&sslkey=@/old.key", unusable),
        (
            "sslmode=require&sslcert=@/alien&sslkey=@/alien.key",
            "a root that the server trusts",
        ),
    ] {
        let query = query.replace('@', &folder.to_string());
        let database = database_at(&server, "localhost", &query);
        // The server closes the connection as it refuses a certificate, which can hide its alert.
        let explained = async || {
            let status = inboxd(&database, &["status"]).run().await.stdout;
            status.contains(cause).then_some(status)
        };
        let status = eventually(cause, explained).await;
        assert!(!status.contains("is running"), "{status}");
        assert!(!status.contains("The server needs"), "{status}");
    }

    server.stop();
    let database = database_at(&server, "localhost", "sslrootcert=missing");
    let status = inboxd(&database, &["status"]).run().await.stdout;
    assert!(status.contains("is running"), "{status}");
}

#[tokio::test]
async fn each_tls_mode_accepts_and_refuses_what_psql_does() {
    let server = server_with("openssl req -x509 $key $server $signed $leaf $host");
    let at = |host: &str, query: &str| database_at(&server, host, query);
    inboxd(&at("localhost", "sslmode=require"), &["init"])
        .run()
        .await
        .success();

    for root in ["right", "wrong"] {
        let file = server.folder.join(root);
        for host in ["localhost", "127.0.0.1"] {
            for mode in [
                "disable",
                "allow",
                "prefer",
                "require",
                "verify-ca",
                "verify-full",
            ] {
                let database = at(
                    host,
                    &format!("sslmode={mode}&sslrootcert={}", file.display()),
                );
                let ours = inboxd(&database, &["plan"]).run().await;
                assert_eq!(
                    ours.code == Some(0),
                    database.psql("").await.is_ok(),
                    "{}: {ours:?}",
                    database.url
                );
            }
            let system =
                inboxd(&at(host, "sslrootcert=system"), &["plan"]).env("SSL_CERT_FILE", &file);
            assert_eq!(
                system.run().await.code == Some(0),
                (root, host) == ("right", "localhost")
            );
        }
    }
}
