//! TLS, with certificates from OpenSSL.

mod like_psql;

use std::{io::Read, net::TcpListener, path::Path, sync::Arc};

use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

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
async fn a_fault_in_a_file_of_the_client_is_not_blamed_on_the_server() {
    let server = server_with(&format!(
        "openssl req -x509 $key -subj /CN=old -keyout old.key -out old {VERSION_1}
         openssl req -x509 $key -subj /CN=alien -keyout alien.key -out alien $leaf
         sed 3d right >damaged
         (cat right; head -c 1M /dev/zero) >large
         openssl req -x509 $key $server $signed $leaf $host"
    ));
    let folder = server.folder.display();
    server.configure("ssl_ca_file", &format!("{folder}/right"));
    server.stop();
    server.resume();

    for (query, cause) in [
        ("sslmode=verify-full&sslrootcert=@", "given in sslrootcert"),
        // An unreadable file is no reason to connect without TLS.
        ("sslcert=@/missing&sslkey=@/old.key", "given in sslcert"),
        ("sslcert=@/old&sslkey=@/missing", "given in sslkey"),
        (
            "sslmode=verify-full&sslrootcert=@/damaged",
            "no usable root",
        ),
        ("sslrootcert=@/large", "limit of 1 MiB"),
        ("sslcert=@/large", "limit of 1 MiB"),
        (
            "sslmode=require&sslcert=@/old&sslkey=@/old.key",
            "sslcert has no X.509 version 3",
        ),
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
async fn the_error_for_an_unusable_client_certificate_names_the_file_and_the_cause() {
    let server = server_with(
        "openssl req -x509 $key -subj /CN=client -keyout key -out client $signed $leaf
         openssl pkey -in key -aes256 -passout pass:secret -out encrypted
         openssl ec -in key -aes256 -passout pass:secret -out traditional
         openssl pkey -in key -outform DER -out der
         openssl x509 -in client -outform DER -out client.der
         openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:secp521r1 -out p521
         chmod 600 encrypted traditional der p521
         openssl req -x509 $key $server $signed $leaf $host",
    );
    let folder = server.folder.display();
    for (certificate, key, cause) in [
        ("client", "encrypted", "sslkey has no unencrypted key"),
        ("client", "traditional", "sslkey has no unencrypted key"),
        ("client", "der", "sslkey has no unencrypted key in PEM"),
        ("client", "p521", "sslkey needs a key of type"),
        ("client", "wrong.key", "sslkey has the key of another"),
        ("client.der", "key", "sslcert has no X.509 version 3"),
    ] {
        let query = format!("sslcert={folder}/{certificate}&sslkey={folder}/{key}");
        let database = database_at(&server, "localhost", &query);
        let output = inboxd(&database, &["init"]).run().await;
        output.fails(1, cause);
        output.fails(1, "sslcertmode=disable");
    }
}

#[tokio::test]
async fn a_file_for_tls_that_is_not_a_regular_one_is_refused_without_a_wait() {
    let server = server_with("mkfifo pipe; openssl req -x509 $key $server $signed $leaf $host");
    let certificate = format!("sslcert={}/right", server.folder.display());
    for path in [
        server.folder.join("pipe"),
        "/dev/null".into(),
        server.folder.clone(),
    ] {
        for (query, variable, cause) in [
            ("", "PGSSLROOTCERT", "not a regular file"),
            ("", "PGSSLCERT", "not a regular file"),
            (certificate.as_str(), "PGSSLKEY", "not a regular file"),
            ("sslrootcert=system", "SSL_CERT_FILE", "trusted root"),
        ] {
            let database = database_at(&server, "localhost", query);
            let init = inboxd(&database, &["init"]).env(variable, &path);
            init.run().await.fails(1, cause);
        }
    }
}

#[tokio::test]
async fn sslrootcert_system_trusts_the_roots_of_the_system_and_checks_the_host() {
    let server = server_with(
        "mkdir roots; cp right roots; openssl req -x509 $key $server $signed $leaf $host",
    );
    for (host, variable, path, code) in [
        ("localhost", "SSL_CERT_FILE", "right", 0),
        ("localhost", "SSL_CERT_DIR", "roots", 0),
        ("localhost", "SSL_CERT_FILE", "wrong", 1),
        ("127.0.0.1", "SSL_CERT_FILE", "right", 1),
    ] {
        let database = database_at(&server, host, "sslrootcert=system");
        let init = inboxd(&database, &["init"]).env(variable, server.folder.join(path));
        let output = init.run().await;
        assert_eq!(output.code, Some(code), "{host} {path}: {output:?}");
    }
}

#[tokio::test]
async fn an_intermediate_certificate_of_the_system_is_trusted_only_together_with_its_root() {
    let server = server_with(
        "openssl req -x509 $key -subj /CN=middle -keyout middle.key -out middle $signed
         cat middle right >chain; cat middle wrong >rootless; mkdir folder; cp middle folder
         openssl req -x509 $key $server -CA middle -CAkey middle.key $leaf $host",
    );
    let database = database_at(&server, "localhost", "sslrootcert=system");
    let init =
        |variable, path| inboxd(&database, &["init"]).env(variable, server.folder.join(path));
    for (variable, path) in [("SSL_CERT_FILE", "rootless"), ("SSL_CERT_DIR", "folder")] {
        init(variable, path).run().await.fails(1, "self-signed");
    }
    init("SSL_CERT_FILE", "chain").run().await.success();
}

/// Returns the first bytes that a client sends over TLS, with the certificate in this folder.
#[expect(deprecated, reason = "Cargo.toml says why ring stays")]
fn receive_over_tls(listener: &TcpListener, folder: &Path) -> [u8; 10] {
    let certificate = CertificateDer::from_pem_file(folder.join("hook")).unwrap();
    let key = PrivateKeyDer::from_pem_file(folder.join("hook.key")).unwrap();
    let provider = rustls::crypto::ring::default_provider();
    let config = rustls::ServerConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key);
    let connection = rustls::ServerConnection::new(Arc::new(config.unwrap())).unwrap();
    let mut stream = rustls::StreamOwned::new(connection, listener.accept().unwrap().0);
    let mut start = [0; 10];
    stream.read_exact(&mut start).unwrap();
    start
}

#[tokio::test]
async fn an_https_webhook_has_the_roots_of_the_system_while_the_database_has_its_own() {
    let server = server_with(
        "openssl req -x509 $key -subj /CN=hook -keyout hook.key -out hook $leaf $host \
            -CA wrong -CAkey wrong.key
         openssl req -x509 $key $server $signed $leaf $host",
    );
    let folder = server.folder.clone();
    let query = format!("sslmode=verify-full&sslrootcert={}/right", folder.display());
    let database = database_at(&server, "localhost", &query);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let config = format!("webhook.url = 'https://localhost:{port}/hook'");

    let program = inboxd(&database, &["serve", "--init"]).config(&config);
    let service = program.env("SSL_CERT_FILE", folder.join("wrong")).start();
    service.wait_for_status("healthy").await;
    let receiver = std::thread::spawn(move || receive_over_tls(&listener, &folder));
    eventually("a post", async || receiver.is_finished().then_some(())).await;
    assert_eq!(&receiver.join().unwrap(), b"POST /hook");

    // Without the variables, the roots are found in their usual place.
    let plan = inboxd(&database, &["plan"]).config(&config);
    let plan = plan.env("SSL_CERT_FILE", "").env("SSL_CERT_DIR", "");
    assert_eq!(plan.run().await.success().stderr, "");
}
