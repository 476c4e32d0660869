//! Keeps sqlx from reading the environment, and provides what it would have found there.
//!
//! sqlx trusts the system's root certificates in addition to those in `sslrootcert`, and reads some
//! `PG…` variables by other rules than libpq. No option turns either off, and safe Rust cannot
//! change its own environment. The program therefore executes itself once more, with these
//! variables under other names.

use std::{
    collections::BTreeMap,
    env,
    ffi::OsString,
    fs, io,
    os::unix::{fs::FileTypeExt, process::CommandExt},
    path::PathBuf,
    process::Command,
};

use rustls::{RootCertStore, pki_types::CertificateDer};
use rustls_native_certs::load_certs_from_paths;

const ROOT_FILE: &str = "SSL_CERT_FILE";
const ROOT_FOLDERS: &str = "SSL_CERT_DIR";

/// macOS has its roots here for programs that do not use the keychain, such as psql.
const ROOT_FILE_OF_MACOS: &str = "/etc/ssl/cert.pem";

/// sqlx reads further variables, but the options of each connection override those.
const HIDDEN: [&str; 10] = [
    ROOT_FILE,
    ROOT_FOLDERS,
    "PGDATABASE",
    "PGHOSTADDR",
    "PGOPTIONS",
    "PGPASSWORD",
    "PGSSLCERT",
    "PGSSLKEY",
    "PGSSLROOTCERT",
    "PGUSER",
];

/// Begins the name of each hidden variable.
const PREFIX: &str = "HIDDEN_BY_INBOXD_";

/// Replaces this process with one whose variables are hidden, unless they already are. The process
/// keeps its id, its arguments and its open files.
pub(crate) fn hide_variables() -> io::Result<()> {
    // Each execution below sets this variable, so there is only one.
    if hidden(ROOT_FOLDERS).is_some() {
        return Ok(());
    }

    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_default();
    // Linux can tell the program's path only if /proc is mounted.
    let mut command = Command::new(env::current_exe().unwrap_or_else(|_| name.clone().into()));
    command.arg0(name).args(arguments);

    let values = HIDDEN.map(|name| Some((name, env::var_os(name)?)));
    for (name, value) in values.into_iter().flatten().chain(locate_system_roots()?) {
        command.env_remove(name);
        command.env(format!("{PREFIX}{name}"), value);
    }
    Err(command.env(ROOT_FILE, "/dev/null").exec())
}

/// The values of the two variables that name the system's roots, or else the usual places.
fn locate_system_roots() -> io::Result<[(&'static str, OsString); 2]> {
    let mut file = env::var_os(ROOT_FILE).unwrap_or_default();
    let mut folders = env::var_os(ROOT_FOLDERS).unwrap_or_default();
    if file.is_empty() && folders.is_empty() {
        let usual = openssl_probe::probe();
        file = usual.cert_file.unwrap_or(ROOT_FILE_OF_MACOS.into()).into();
        folders = env::join_paths(usual.cert_dir).map_err(io::Error::other)?;
    }
    Ok([(ROOT_FILE, file), (ROOT_FOLDERS, folders)])
}

fn hidden(name: &str) -> Option<OsString> {
    env::var_os(format!("{PREFIX}{name}"))
}

/// The environment variables, with the hidden ones under their original names.
pub(crate) fn variables() -> BTreeMap<String, String> {
    let text = |value: OsString| value.to_string_lossy().into_owned();
    let visible = env::vars_os().map(|(name, value)| (text(name), text(value)));
    let restored = HIDDEN.map(|name| Some((name.into(), text(hidden(name)?))));
    visible.chain(restored.into_iter().flatten()).collect()
}

/// Whether sqlx would open a pipe in its search for a password, and so wait for a writer.
pub(super) fn is_password_file_a_pipe() -> bool {
    let given = env::var_os("PGPASSFILE").map(PathBuf::from);
    let default = env::home_dir().map(|home| home.join(".pgpass"));
    let mut files = given.iter().chain(&default).flat_map(fs::metadata);
    files.any(|file| file.file_type().is_fifo())
}

/// The system's root certificates, without those that rustls cannot use.
pub(crate) fn system_roots() -> Vec<CertificateDer<'static>> {
    let file = hidden(ROOT_FILE).map(PathBuf::from);
    let file = file.filter(|file| file.is_file());
    let mut roots = load_certs_from_paths(file.as_deref(), None).certs;
    for folder in env::split_paths(&hidden(ROOT_FOLDERS).unwrap_or_default()) {
        roots.extend(load_certs_from_paths(None, Some(&folder)).certs);
    }
    roots.retain(|root| RootCertStore::empty().add(root.clone()).is_ok());
    roots
}
