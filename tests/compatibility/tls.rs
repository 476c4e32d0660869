//! TLS, with certificates from OpenSSL.

use crate::support::{Database, Server, inboxd};

/// Two authorities, `right` and `wrong`, and a certificate of the first for `localhost`.
const CERTIFICATES: &str = "set -e; key='-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes'
    for name in right wrong; do
        openssl req -x509 $key -subj /CN=$name -keyout $name.key -out $name
    done
    openssl req -x509 $key -subj /CN=localhost -CA right -CAkey right.key \
        -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE \
        -keyout data/server.key -out data/server.crt
    chown --reference=data data/server.key";

#[tokio::test]
async fn each_tls_mode_accepts_and_refuses_what_psql_does() {
    let server = Server::start(&[]);
    let mut openssl = std::process::Command::new("sh");
    let output = openssl
        .args(["-c", CERTIFICATES])
        .current_dir(&server.folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    server.configure("ssl", "on");
    server.stop();
    server.resume();
    let at = |host: &str, query: &str| {
        Database::at(&format!(
            "postgres://postgres@{host}:{}/postgres?{query}",
            server.port
        ))
    };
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
