//! The `inboxd` program: arguments, texts and exit codes.

mod adopt_dialog;
mod arguments;
mod dispatch;
mod embedded;
mod exit_code;
mod first_look;
mod inbox_commands;
mod late_database;
mod log;
mod manual;
mod print;
mod printed_commands;
mod program;
mod sample_messages;
mod signals;
mod texts;
mod usage_tips;
mod wrap;

pub use self::program::main;
