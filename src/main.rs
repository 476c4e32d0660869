//! The `inboxd` program.

fn main() -> std::process::ExitCode {
    inboxd::service::main()
}
