//! The README, the tutorial and the guide to the HTTP API. The commands of each page run in one
//! shell, and print what the page shows.

use std::{fs::Permissions, os::unix::fs::PermissionsExt, path::Path, process::Stdio};

use chrono::{NaiveDate, TimeDelta, TimeZone, Utc};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdout, Command},
    time::timeout,
};

use crate::support::{Clock, PATIENCE, Server, eventually, free_port, programs};

/// Stands for the first terminal, and for the build that `deploy/quickstart` begins with.
const QUICKSTART: &str = "inboxd serve --embedded >first_terminal 2>&1 &
    until grep -qs 'has started' first_terminal; do sleep 0.1; done; cat first_terminal";

/// The page tells its reader to wait for the service before these commands.
const REPEATED: [&str; 2] = ["inboxd status", "inboxd history"];

/// The tutorial lets days pass until this command prints the date that it shows.
const TODAY: &str = "date -u +%F";

const END_OF_OUTPUT: &str = "-- end of output --";

/// A command of the page, and the output below it.
#[derive(Default)]
struct Step {
    command: String,
    shown: String,
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for block in page.split("```console\n").skip(1) {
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
    /// Where `inboxd serve` listens, instead of port 8087.
    port: u16,
}

impl Shell {
    async fn start(folder: &Path, clock: &Clock) -> Self {
        let program = Path::new(env!("CARGO_BIN_EXE_inboxd")).parent().unwrap();
        let path = std::env::var("PATH").unwrap();
        let path = format!("{}:{}:{path}", program.display(), programs().display());
        let port = free_port();
        let mut process = Command::new("bash")
            .env_clear()
            .env("PATH", path)
            .env("USER", "ada")
            .env("INBOXD_HTTP__LISTEN", format!("127.0.0.1:{port}"))
            .envs(clock.environment())
            .current_dir(folder)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut shell = Self {
            process,
            output,
            port,
        };
        shell.run("trap 'trap : TERM; kill 0; wait' EXIT").await;
        shell
    }

    async fn run(&mut self, command: &str) -> String {
        let command = &command.replace(":8087", &format!(":{}", self.port));
        let script = format!("{{ {command}\n}} </dev/null 2>&1; echo '{END_OF_OUTPUT}'\n");
        let input = self.process.stdin.as_mut().unwrap();
        input.write_all(script.as_bytes()).await.unwrap();

        let mut text = String::new();
        loop {
            let line = timeout(PATIENCE, self.output.next_line()).await;
            let line = line.expect(command).unwrap().expect(command);
            if let Some(last) = line.strip_suffix(END_OF_OUTPUT) {
                return text + last;
            }
            text += &format!("{line}\n");
        }
    }

    async fn close(mut self) {
        // This closes the shell's input.
        let ended = timeout(PATIENCE, self.process.wait()).await;
        ended.unwrap().unwrap();
    }
}

/// Runs the commands of a page in an empty database, as its owner, who is not a superuser.
async fn follow_in_new_database(page: &str) {
    let server = Server::start(&[]);
    let on_the_page = Utc.with_ymd_and_hms(2026, 12, 22, 12, 0, 0).unwrap();
    server.clock.set(on_the_page);
    let admin = server.database().await;
    admin.execute("create role shop login").await;
    admin.execute("create database shop owner shop").await;
    let url = format!("postgres://shop@127.0.0.1:{}/shop", server.port);

    let folder = tempfile::tempdir().unwrap();
    let mut shell = Shell::start(folder.path(), &server.clock).await;
    shell.run(&format!("export DATABASE_URL={url}")).await;
    let steps = steps(page);
    assert!(steps.len() > 5);
    for Step { command, shown } in steps {
        let command = command.replace("postgres://user:password@host/database", &url);
        let output = shell.run(&command).await;
        assert!(is_as_shown(&output, &shown), "$ {command}\n{output}");
    }
    shell.close().await;
}

#[tokio::test]
async fn the_commands_for_a_new_inbox_print_what_the_readme_shows() {
    follow_in_new_database(include_str!("../../README.md")).await;
}

#[tokio::test]
async fn every_request_of_the_http_guide_gets_the_response_that_the_page_shows() {
    follow_in_new_database(include_str!("../../docs/http-api.md")).await;
}

#[tokio::test]
async fn every_command_of_the_tutorial_prints_what_the_page_shows() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
    let clock = Clock::create(folder.path(), "clock");
    clock.set(Utc.with_ymd_and_hms(2026, 12, 28, 12, 0, 0).unwrap()); // the day on the page
    let mut shell = Shell::start(folder.path(), &clock).await;

    let (here, port) = (folder.path().to_str().unwrap(), free_port().to_string());
    let steps = steps(include_str!("../../docs/tutorial.md"));
    assert!(steps.len() > 30);
    for Step { command, shown } in steps {
        let shown = shown.replace("/tmp/inboxd-tutorial", here);
        let command = command
            .replace("8088", &port)
            .replace("/tmp/inboxd-tutorial", here)
            .replace("deploy/quickstart", QUICKSTART);
        if command == TODAY {
            let day: NaiveDate = shown.trim().parse().unwrap();
            for _ in 0..(day - clock.now().date_naive()).num_days() {
                clock.step(TimeDelta::days(1));
                shell.run("inboxd run").await;
            }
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
    shell.close().await;
}
