//! docs/tutorial.md: its commands run in one shell, and print what the page shows.

use std::{fs::Permissions, os::unix::fs::PermissionsExt, path::Path, process::Stdio};

use chrono::{TimeDelta, TimeZone, Utc};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use crate::support::{Clock, PATIENCE, eventually, free_port, programs};

const PAGE: &str = include_str!("../../docs/tutorial.md");

/// Stands for the first terminal, and for the build that `deploy/quickstart` begins with.
const QUICKSTART: &str = "inboxd serve --embedded >first_terminal 2>&1 &
    until grep -qs 'has started' first_terminal; do sleep 0.1; done; cat first_terminal";

/// The page tells its reader to wait for the service before these commands.
const REPEATED: [&str; 2] = ["inboxd status", "inboxd history"];

/// The page lets three days pass before this command.
const THREE_DAYS_LATER: &str = "date -u +%F";

const END_OF_OUTPUT: &str = "-- end of output --";

/// A command of the page, and the output below it.
#[derive(Default)]
struct Step {
    command: String,
    shown: String,
}

fn steps() -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in PAGE.split("```console\n").skip(1) {
        for line in block.lines().take_while(|line| *line != "```") {
            if line.starts_with("$ ") {
                steps.push(Step::default());
            }
            let step = steps.last_mut().unwrap();
            if let Some(command) = line.strip_prefix("$ ") {
                step.command = command.into();
            } else if step.command.ends_with('\\') {
                step.command += &format!("\n{line}");
            } else {
                step.shown += &format!("{line}\n");
            }
        }
    }
    steps
}

/// Removes what differs between runs: line breaks, and numbers except in a short answer such as
/// `INSERT 0 1`.
fn stable_part(text: &str) -> String {
    let words = Vec::from_iter(text.split_whitespace());
    let mut characters = Vec::from_iter(words.join(" ").chars());
    if words.len() > 3 {
        characters.retain(|character| !character.is_ascii_digit());
    }
    String::from_iter(characters)
}

/// Whether the output is the text that the page shows, in which `…` stands for anything.
fn is_as_shown(output: &str, shown: &str) -> bool {
    let (output, shown) = (stable_part(output), stable_part(shown));
    let parts = Vec::from_iter(shown.split('…').map(str::trim));
    let [first, middle @ .., last] = &parts[..] else {
        return output == shown;
    };
    let mut rest = output.strip_prefix(first);
    for part in middle {
        rest = rest.and_then(|rest| Some(rest.split_once(part)?.1));
    }
    rest.is_some_and(|rest| rest.ends_with(last))
}

/// A shell that keeps its variables between commands. It stops its jobs when its input ends.
struct Shell {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Shell {
    async fn start(folder: &Path, clock: &Clock) -> Self {
        let program = Path::new(env!("CARGO_BIN_EXE_inboxd")).parent().unwrap();
        let path = std::env::var("PATH").unwrap();
        let path = format!("{}:{}:{path}", program.display(), programs().display());
        let mut process = Command::new("bash")
            .env_clear()
            .env("PATH", path)
            .env("USER", "ada")
            .env("INBOXD_HTTP__LISTEN", format!("127.0.0.1:{}", free_port()))
            .envs(clock.environment())
            .current_dir(folder)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut shell = Self { process, output };
        shell.run("trap 'trap : TERM; kill 0; wait' EXIT").await;
        shell
    }

    async fn run(&mut self, command: &str) -> String {
        let script = format!("{{ {command}\n}} </dev/null 2>&1; echo '{END_OF_OUTPUT}'\n");
        let input = self.process.stdin.as_mut().unwrap();
        input.write_all(script.as_bytes()).await.unwrap();

        let mut text = String::new();
        loop {
            let line = timeout(PATIENCE, self.output.next_line()).await;
            let line = line.expect(command).unwrap().expect(command);
            if line == END_OF_OUTPUT {
                return text;
            }
            text += &format!("{line}\n");
        }
    }
}

#[tokio::test]
async fn every_command_of_the_tutorial_prints_what_the_page_shows() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
    let clock = Clock::create(folder.path(), "clock");
    clock.set(Utc.with_ymd_and_hms(2026, 12, 28, 12, 0, 0).unwrap()); // the day on the page
    let mut shell = Shell::start(folder.path(), &clock).await;

    let (here, port) = (folder.path().to_str().unwrap(), free_port().to_string());
    let steps = steps();
    assert!(steps.len() > 30);
    for Step { command, shown } in steps {
        let shown = shown.replace("/tmp/inboxd-tutorial", here);
        let command = command
            .replace("8088", &port)
            .replace("/tmp/inboxd-tutorial", here)
            .replace("deploy/quickstart", QUICKSTART);
        if command == THREE_DAYS_LATER {
            clock.step(TimeDelta::days(3));
        }
        if REPEATED.contains(&command.as_str()) {
            let appears = async || {
                let output = shell.run(&command).await;
                println!("{output}");
                is_as_shown(&output, &shown).then_some(())
            };
            eventually(&shown, appears).await;
        } else {
            let output = shell.run(&command).await;
            assert!(is_as_shown(&output, &shown), "$ {command}\n{output}");
        }
    }

    // This closes the shell's input.
    let ended = timeout(PATIENCE, shell.process.wait()).await;
    ended.unwrap().unwrap();
}
