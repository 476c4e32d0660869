//! Gives psql and inboxd the same certificates, modes, variables and files. The server's log tells
//! how each of them has connected.

use tokio::process::Command;

use self::Outcome::{Encrypted, Plain, Refused};
use super::{VERSION_1, database_at, server_with};
use crate::support::{Server, inboxd, programs};

/// Creates further files for clients, and home folders with some of them as default files.
const FILES: &str = r#"
    openssl x509 -in right -signkey right.key -days -1 -out expired
    openssl req -x509 $key -subj /CN=middle -keyout middle.key -out middle $signed
    openssl req -x509 $key -subj /CN=certified -keyout client.key -out client $signed $leaf
    cat middle right >chain
    install -m 644 client.key open.key
    echo '*:*:*:*:secret' >pgpass; chmod 600 pgpass
    place() { install -D -m 600 $2 $1/.postgresql/$3; }
    place trusting right root.crt
    place distrusting wrong root.crt
    place certified client postgresql.crt; place certified client.key postgresql.key
    place keyless client postgresql.crt
    place revoking right root.crt
    place damaged pgpass postgresql.crt; place damaged client.key postgresql.key
    printf '%s\n' 'local all all trust' 'host all postgres all trust' \
        'hostssl all encrypted all trust' 'hostnossl all plain all trust' \
        'hostssl all certified all cert' 'host all protected all scram-sha-256' \
        'hostssl all mixed all trust' 'hostnossl all mixed all scram-sha-256' >data/pg_hba.conf"#;

/// Revokes the certificate `leaf`, in a file, a folder and a home folder.
const REVOKE: &str = r#"
    printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n' >ca.cnf; : >index
    ca='openssl ca -config ca.cnf -cert right -keyfile right.key'
    $ca -revoke leaf >&2; mkdir lists; $ca -gencrl -crldays 1 -out lists/list.crl
    openssl rehash lists; place revoking lists/list.crl root.crl"#;

const USUAL: &str = "$signed $leaf $host";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Refused,
    Plain,
    Encrypted,
}

/// A case is a user, and then parameters and variables. `@` stands for the server's folder.
/// The other fields are the outcome for inboxd, and words that its error must have.
type Cases = &'static [(&'static str, Outcome, &'static str)];

#[rustfmt::skip]
const WITH_USUAL_CERTIFICATE: Cases = &[
    ("postgres", Encrypted, ""),
    ("plain", Plain, ""),
    ("plain sslrootcert=@/right", Plain, ""),
    ("plain sslmode=require", Refused, "pg_hba.conf"),
    // The system trusts `right` in every case.
    ("postgres sslmode=require sslrootcert=@/wrong", Refused, "trusted root"),
    ("postgres sslmode=verify-ca sslrootcert=@/wrong", Refused, "trusted root"),
    ("postgres sslmode=verify-ca sslrootcert=@/right host=127.0.0.1", Encrypted, ""),
    ("postgres sslmode=verify-full sslrootcert=@/right host=127.0.0.1", Refused, "subjectAltName"),
    ("postgres sslmode=verify-full", Refused, "sslrootcert=system"),
    ("postgres sslmode=verify-ca sslrootcert=@/expired", Refused, "validity period"),
    ("postgres sslmode=verify-full HOME=@/trusting", Encrypted, ""),
    ("postgres sslmode=verify-full HOME=@/trusting PGSSLROOTCERT=", Encrypted, ""),
    ("postgres sslmode=verify-full sslrootcert= PGSSLROOTCERT=@/right", Refused, "root.crt"),
    ("encrypted HOME=@/distrusting", Refused, "root.crt"),
    ("postgres sslmode=require HOME=@/revoking", Refused, "root.crl"),
    ("postgres sslmode=require HOME=@/trusting PGSSLCRLDIR=@/lists", Refused, "PGSSLCRLDIR"),
    ("postgres sslmode=require HOME=@/trusting PGSSLCRL=@/lists/list.crl", Refused, "PGSSLCRL"),
    ("postgres sslmode=disable HOME=@/revoking PGSSLCRLDIR=@/lists PGSSLCRL=@/x", Plain, ""),
    ("postgres host=@ sslmode=verify-full HOME=@/revoking PGSSLCRLDIR=@/lists", Plain, ""),
    ("postgres PGSSLCERT= PGSSLKEY= PGSSLCRLDIR= PGSSLMINPROTOCOLVERSION=", Encrypted, ""),
    ("postgres PGHOSTADDR= PGOPTIONS= PGSSLCRL= PGREQUIRESSL= PGSSLCOMPRESSION=1", Encrypted, ""),
    ("postgres PGSSLMODE=", Refused, "PGSSLMODE"),
    ("postgres sslmode=", Refused, "sslmode"),
    ("postgres PGCHANNELBINDING=", Refused, "PGCHANNELBINDING"),
    ("postgres PGCHANNELBINDING=require", Refused, "PGCHANNELBINDING"),
    ("postgres PGGSSENCMODE=require", Refused, "PGGSSENCMODE"),
    ("postgres PGSSLNEGOTIATION=direct", Refused, "PGSSLNEGOTIATION"),
    ("postgres PGSSLCERTMODE=require", Refused, "PGSSLCERTMODE"),
    ("postgres PGSSLSNI=0", Refused, "PGSSLSNI"),
    ("postgres PGSSLMAXPROTOCOLVERSION=TLSv1.2", Refused, "PGSSLMAXPROTOCOLVERSION"),
    ("postgres PGSSLKEY=@/client.key", Encrypted, ""),
    ("certified", Refused, "certificate"),
    ("certified HOME=@/certified", Encrypted, ""),
    ("certified HOME=@/certified PGSSLCERT= PGSSLKEY=", Encrypted, ""),
    ("certified HOME=@/keyless", Refused, "postgresql.key"),
    ("certified HOME=@/keyless PGSSLKEY=@/client.key", Encrypted, ""),
    ("certified PGSSLCERT=@/client PGSSLKEY=@/open.key", Refused, "0600"),
    ("certified sslcert=@/client sslkey=@/client.key PGSSLKEY=@/open.key", Encrypted, ""),
    ("mixed sslmode=allow PGPASSWORD=wrong", Encrypted, ""),
    ("encrypted HOME=@/damaged", Refused, "sslcertmode=disable"),
    ("postgres HOME=@/damaged sslmode=disable", Plain, ""),
    ("postgres HOME=@/damaged sslmode=allow", Plain, ""),
    ("protected PGPASSWORD=secret", Encrypted, ""),
    ("protected PGPASSWORD= PGPASSFILE=@/pgpass", Encrypted, ""),
    ("protected password= PGPASSWORD=wrong PGPASSFILE=@/pgpass", Encrypted, ""),
    ("postgres PGOPTIONS=--unknown=1", Refused, "unknown"),
    ("postgres PGOPTIONS=--unknown=1 options=--work_mem%3D1MB", Encrypted, ""),
];

#[rustfmt::skip]
const WITH_INTERMEDIATE: Cases = &[
    ("postgres sslmode=verify-full sslrootcert=@/chain", Encrypted, ""),
    ("postgres sslmode=verify-full sslrootcert=@/middle", Refused, "self-signed"),
];

#[rustfmt::skip]
const WITH_TLS_1_2: Cases = &[
    ("postgres PGSSLMINPROTOCOLVERSION=TLSv1.2", Encrypted, ""),
    ("encrypted PGSSLMINPROTOCOLVERSION=TLSv1.3", Refused, "PGSSLMINPROTOCOLVERSION"),
    ("postgres PGSSLMINPROTOCOLVERSION=TLSv1.3 sslmode=disable", Plain, ""),
];

#[rustfmt::skip]
const WITHOUT_TLS: Cases = &[
    ("postgres", Plain, ""),
    ("postgres HOME=@/trusting", Plain, ""),
    ("postgres HOME=@/revoking", Plain, ""),
    ("postgres HOME=@/keyless", Plain, ""),
    ("postgres HOME=@/damaged", Plain, ""),
    ("protected PGPASSWORD=wrong HOME=@/trusting", Refused, "password authentication"),
    ("protected PGPASSWORD=wrong sslmode=allow", Refused, "password authentication"),
    ("postgres PGREQUIRESSL=1", Refused, "does not support TLS"),
    ("postgres PGREQUIRESSL=1 PGSSLMODE=prefer", Plain, ""),
];

const WITH_VERSION_1: Cases = &[
    ("postgres", Refused, "version 3"),
    ("postgres", Refused, "sslmode=disable"),
    ("postgres sslmode=require", Refused, "version 3"),
    ("postgres sslmode=disable", Plain, ""),
    ("postgres sslmode=allow", Plain, ""),
    ("encrypted sslmode=allow", Refused, "version 3"),
    ("encrypted sslmode=allow", Refused, "pg_hba.conf"),
];

const WITH_P_521: Cases = &[("postgres", Refused, "P-256")];

const WITH_P_521_KEY_EXCHANGE: Cases = &[("postgres", Refused, "ssl_ecdh_curve")];

/// Starts a server whose certificate has these flags.
async fn start(flags: &str, settings: &[(&str, &str)]) -> Server {
    let server = server_with(&format!(
        "{FILES}; openssl req -x509 $key $server {flags} -out leaf; {REVOKE}; cat leaf"
    ));
    let roles = "create role encrypted login; create role plain login; create role certified login;
        create role protected login password 'secret'; create role mixed login password 'secret'";
    let admin = database_at(&server, "127.0.0.1", "sslmode=disable");
    admin.execute(roles).await;
    admin.pool.close().await;

    server.configure("log_connections", "on");
    server.configure("ssl_ca_file", "../right");
    for (name, value) in settings {
        server.configure(name, value);
    }
    server.stop();
    server.resume();
    server
}

/// How a client has logged in since the log had this length. The weakest login counts.
fn outcome_since(server: &Server, length: usize) -> Outcome {
    let log = server.log().split_off(length);
    let is_login = |line: &&str| line.contains("connection authorized");
    let logins = Vec::from_iter(log.lines().filter(is_login));
    if logins.is_empty() || log.contains("unrecognized configuration parameter") {
        Refused
    } else if logins.iter().all(|line| line.contains("SSL enabled")) {
        Encrypted
    } else {
        Plain
    }
}

/// Returns the outcomes for psql and for inboxd, and what inboxd has printed.
async fn connect_both(server: &Server, case: &str) -> (Outcome, Outcome, String) {
    let case = format!("HOME=@ SSL_CERT_FILE=@/right {case}");
    let case = case.replace('@', server.folder.to_str().unwrap());
    let (mut user, mut query, mut variables) = ("", String::new(), Vec::new());
    for word in case.split(' ') {
        match word.split_once('=') {
            None => user = word,
            Some(variable) if word.starts_with(char::is_uppercase) => variables.push(variable),
            Some(_) => query += &format!("&{word}"),
        }
    }
    let port = server.port;
    let url = format!("postgres://{user}@localhost/postgres?port={port}{query}");

    let length = server.log().len();
    let mut psql = Command::new(programs().join("psql"));
    psql.env_clear().envs(variables.clone());
    psql.args(["-Xwc", "", &url]).output().await.unwrap();
    let theirs = outcome_since(server, length);

    let length = server.log().len();
    let mut program = inboxd(&database_at(server, "localhost", ""), &["history"]);
    for (name, value) in variables {
        program = program.env(name, value);
    }
    let output = program.env("DATABASE_URL", url).run().await;
    (theirs, outcome_since(server, length), output.stderr)
}

fn is_weaker(ours: Outcome, theirs: Outcome) -> bool {
    matches!(
        (ours, theirs),
        (Plain | Encrypted, Refused) | (Plain, Encrypted)
    )
}

#[tokio::test]
async fn inboxd_never_connects_where_psql_refuses_nor_in_plain_text_where_psql_encrypts() {
    let p_521 = format!("{USUAL} -pkeyopt ec_paramgen_curve:secp521r1");
    let intermediate = "-CA middle -CAkey middle.key $leaf $host";
    let tls_1_2 = [("ssl_max_protocol_version", "TLSv1.2")];
    let p_521_key_exchange = [("ssl_ecdh_curve", "secp521r1")];
    let mut faults = Vec::new();
    for (flags, settings, cases) in [
        (USUAL, &[][..], WITH_USUAL_CERTIFICATE),
        (USUAL, &tls_1_2, WITH_TLS_1_2),
        (USUAL, &[("ssl", "off")], WITHOUT_TLS),
        (intermediate, &[], WITH_INTERMEDIATE),
        (&format!("$signed {VERSION_1}"), &[], WITH_VERSION_1),
        (&p_521, &[], WITH_P_521),
        (USUAL, &p_521_key_exchange, WITH_P_521_KEY_EXCHANGE),
    ] {
        let server = start(flags, settings).await;
        for &(case, expected, words) in cases {
            let (theirs, ours, error) = connect_both(&server, case).await;
            if is_weaker(ours, theirs) || ours != expected || !error.contains(words) {
                faults.push(format!(
                    "{flags}: {case}: psql {theirs:?}, we {ours:?}: {error}"
                ));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// psql knows this parameter only from version 16 on, so its outcome is not compared.
#[tokio::test]
async fn sslcertmode_disable_neither_reads_nor_sends_a_client_certificate() {
    let server = start(USUAL, &[]).await;
    for (case, expected) in [
        ("postgres HOME=@/damaged sslcertmode=disable", Encrypted),
        ("postgres HOME=@/keyless PGSSLCERTMODE=disable", Encrypted),
        ("postgres sslcert=@/missing sslcertmode=disable", Encrypted),
        ("postgres sslmode=disable sslcertmode=disable", Plain),
        ("certified HOME=@/certified sslcertmode=disable", Refused),
        (
            "certified HOME=@/certified PGSSLCERTMODE=disable sslcertmode=allow",
            Encrypted,
        ),
    ] {
        let (_, ours, error) = connect_both(&server, case).await;
        assert_eq!(ours, expected, "{case}: {error}");
    }
}

#[tokio::test]
async fn each_mode_connects_as_psql_does_unless_a_handshake_fails() {
    let server = start(USUAL, &[]).await;
    for mode in "disable allow prefer require verify-ca verify-full".split(' ') {
        for root in ["", "@/right", "@/wrong"] {
            for user in ["postgres", "encrypted", "plain"] {
                let case = format!("{user} sslmode={mode} sslrootcert={root}");
                let (theirs, ours, error) = connect_both(&server, &case).await;
                let expected = match (mode, root, user) {
                    ("prefer", "@/wrong", _) => Refused,
                    _ => theirs,
                };
                assert_eq!(ours, expected, "{case}: {error}");
                assert!(!is_weaker(ours, theirs), "{case}");
            }
        }
    }
}
