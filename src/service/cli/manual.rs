//! Generates shell completions and manual pages from the definitions in `arguments.rs`.

use std::path::Path;

use anyhow::{Context, Result};
use clap::CommandFactory;
use clap_complete::Shell;

use super::{arguments::Arguments, print::print_verbatim};

pub(super) fn print_completions(shell: Shell) -> Result<()> {
    // Generate into a buffer, because clap_complete panics if it writes to a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "inboxd", &mut script);
    print_verbatim(&String::from_utf8(script)?)
}

/// Writes `inboxd.1`, and a page such as `inboxd-adopt.1` for each command.
pub(super) fn write_pages(folder: &Path) -> Result<()> {
    std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(Arguments::command(), folder))
        .with_context(|| format!("cannot write the manual pages to {}", folder.display()))
}
