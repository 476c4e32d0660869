//! The `inboxd` program.

fn main() -> std::process::ExitCode {
    inboxd::main()
}
