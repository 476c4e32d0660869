//! The commands. Each reads only the settings that it uses.

use std::{process::ExitCode, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use sqlx::{PgConnection, postgres::PgConnectOptions};
use tokio_util::sync::CancellationToken;

use super::{
    arguments::{Adopt, Arguments, Choice, Command, DayAct, Message, Pause, Plan, Serve},
    embedded::Embedded,
    output, print, print_text,
};
use crate::{
    clock,
    config::Config,
    health::{check, snapshot::Inbox, verdict::Status},
    inbox::{Day, Maintenance, Policy, TableName},
    maintenance::{
        self, Report, Run,
        acts::{self, Act, Done},
        adopt::{self, AdoptionStep},
    },
    postgres::{self, DbError},
    server,
};

/// Executes a command. After `stop` no further step begins.
pub(super) async fn execute(arguments: &Arguments, stop: &CancellationToken) -> Result<ExitCode> {
    let mut config = Config::load(arguments.config.as_deref())?;
    let json = arguments.json;
    // A person wants the other commands to act.
    let may_only_report = matches!(
        &arguments.command,
        Command::Status | Command::Serve(Serve { embedded: false })
    );
    if !may_only_report {
        config
            .inboxes
            .iter_mut()
            .for_each(|policy| policy.maintenance = Maintenance::Apply);
    }
    match &arguments.command {
        Command::Init => init(&config, json, stop).await,
        Command::Run => run(&config, json, stop).await,
        Command::Plan(options) => plan(&config, options, json).await,
        Command::Hold(day) => {
            on_day(
                &config,
                day,
                json,
                acts::hold,
                ["is kept", "has no partition"],
            )
            .await
        }
        Command::Release(day) => {
            on_day(
                &config,
                day,
                json,
                acts::release_hold,
                ["may expire", "is not on hold"],
            )
            .await
        }
        Command::Acknowledge(day) => {
            on_day(
                &config,
                day,
                json,
                acts::acknowledge,
                ["is accepted as lost", "is not lost"],
            )
            .await
        }
        Command::Pause(options) => pause(&config, options, json).await,
        Command::Resume => resume(&config, json).await,
        Command::Message(options) => message(&config, options, json).await,
        Command::Serve(options) if options.embedded => serve_embedded(config, stop).await,
        Command::Serve(_) => serve(config, stop).await,
        Command::Status => status(&config, json).await,
        Command::Adopt(options) => adopt(&config, options, json).await,
        Command::Unmanage(choice) => unmanage(&config, choice, json).await,
    }
}

async fn init(config: &Config, json: bool, stop: &CancellationToken) -> Result<ExitCode> {
    let options = database(config)?;
    let report = maintenance::init(options, &config.inboxes, stop).await?;
    let code = report_run(config, report, json).await?;
    if !json {
        print_text(&output::first_insert(&config.inboxes, clock::now()))?;
    }
    Ok(code)
}

async fn run(config: &Config, json: bool, stop: &CancellationToken) -> Result<ExitCode> {
    let run = Run::begin(database(config)?).await?;
    report_run(config, run.finish(&config.inboxes, stop).await?, json).await
}

/// The exit code is about the outcome and not about the steps: whether every inbox accepts messages today and tomorrow.
async fn report_run(config: &Config, report: Report, json: bool) -> Result<ExitCode> {
    let snapshot = check::status_now(database(config)?, &config.inboxes).await;
    print(
        json,
        &serde_json::json!({ "run": report, "status": snapshot }),
        |_| output::run(&report) + &output::status(&snapshot),
    )?;
    let now = snapshot.observed_at.unwrap_or_else(clock::now);
    let until_tomorrow_ends = (Day::containing(now).plus(1).end() - now).num_seconds();
    let is_ready = |inbox: &Inbox| {
        inbox
            .runway_seconds
            .is_none_or(|runway| runway >= until_tomorrow_ends)
    };
    let succeeded = snapshot.status != Status::Failing && snapshot.inboxes.iter().all(is_ready);
    Ok(ExitCode::from(u8::from(!succeeded)))
}

async fn status(config: &Config, json: bool) -> Result<ExitCode> {
    let snapshot = check::status_now(database(config)?, &config.inboxes).await;
    print(json, &snapshot, output::status)?;
    Ok(ExitCode::from(match snapshot.status {
        Status::Healthy => 0,
        Status::Warning => 1,
        Status::Failing => 2,
    }))
}

async fn serve(config: Config, stop: &CancellationToken) -> Result<ExitCode> {
    server::serve(config, stop.clone()).await?;
    Ok(ExitCode::SUCCESS)
}

/// Serves with a private PostgreSQL, whose inboxes accept messages before the service starts.
async fn serve_embedded(mut config: Config, stop: &CancellationToken) -> Result<ExitCode> {
    let postgres = Embedded::start().await?;
    config.database.url = Some(postgres.options());
    let result = async {
        maintenance::init(&postgres.options(), &config.inboxes, stop).await?;
        eprintln!("{}", output::first_look(&postgres, &config, clock::now()));
        serve(config, stop).await
    }
    .await;
    postgres.stop().await?;
    result
}

async fn plan(config: &Config, options: &Plan, json: bool) -> Result<ExitCode> {
    let mut policies = config.inboxes.clone();
    if let Some(ahead) = options.ahead {
        policies.iter_mut().for_each(|policy| policy.ahead = ahead);
    }
    let observed = maintenance::observe(&mut connect(config).await?, &policies).await?;
    let steps = observed.forecast(&policies, options.days);
    print(
        json,
        &steps,
        if options.sql {
            output::sql
        } else {
            output::plan
        },
    )
}

/// Does something with a day. `result` is what follows the day in the text: after success, and if there is nothing to do.
async fn on_day(
    config: &Config,
    options: &DayAct,
    json: bool,
    act: impl AsyncFn(&mut PgConnection, &TableName, Day, &Act<'_>) -> Result<Done, DbError>,
    [success, nothing]: [&str; 2],
) -> Result<ExitCode> {
    let DayAct {
        day,
        reason,
        choice,
    } = options;
    let table = &choose(config, choice)?.table;
    let actor = &actor();
    let done = act(
        &mut connect(config).await?,
        table,
        *day,
        &Act { actor, reason },
    )
    .await?;
    ensure!(done == Done::Yes, "{day} of {table} {nothing}");
    let result = serde_json::json!({ "inbox": table, "day": day });
    print(json, &result, |_| format!("{day} of {table} {success}."))
}

async fn pause(config: &Config, options: &Pause, json: bool) -> Result<ExitCode> {
    let Pause { length, reason } = options;
    let mut connection = connect(config).await?;
    let (now, actor) = (clock::now(), &actor());
    let snapshot = check::look(&mut connection, &config.inboxes).await?;
    if let Some(end) = snapshot.partitions_end() {
        let end_text = crate::format::time(end);
        ensure!(
            now + *length < end,
            "the partitions run out on {end_text}: choose a shorter pause"
        );
    }
    let until = now + *length;
    acts::pause(&mut connection, until, &Act { actor, reason }).await?;
    let result = serde_json::json!({ "until": until });
    print(json, &result, |_| {
        format!(
            "Maintenance is paused until {}. Inserts go on.",
            crate::format::time(until)
        )
    })
}

async fn resume(config: &Config, json: bool) -> Result<ExitCode> {
    let (actor, reason) = (&actor(), "");
    let done = acts::resume(&mut connect(config).await?, &Act { actor, reason }).await?;
    let text = if done == Done::Yes {
        "Maintenance is resumed."
    } else {
        "Maintenance was not paused."
    };
    print(
        json,
        &serde_json::json!({ "was_paused": done == Done::Yes }),
        |_| text.into(),
    )
}

async fn message(config: &Config, options: &Message, json: bool) -> Result<ExitCode> {
    let Message {
        id, reason, choice, ..
    } = options;
    let table = &choose(config, choice)?.table;
    let mut connection = connect(config).await?;
    let unknown = || format!("{table} does not know message {id}: its next delivery is processed");
    let Some(reason) = reason else {
        let found = acts::find_message(&mut connection, table, *id).await?;
        return print(json, &found.with_context(unknown)?, output::message);
    };
    let actor = &actor();
    match acts::forget_message(&mut connection, table, *id, &Act { actor, reason }).await? {
        Done::Yes => print(json, &serde_json::json!({ "forgotten": id }), |_| {
            format!("Message {id} is forgotten: its next delivery is processed again.")
        }),
        Done::NotFound => bail!(unknown()),
        Done::InProgress => bail!("message {id} is being processed right now: try again later"),
    }
}

async fn adopt(config: &Config, options: &Adopt, json: bool) -> Result<ExitCode> {
    let (policy, database) = (choose(config, &options.choice)?, database(config)?);
    let table = &policy.table;
    if options.abandon {
        adopt::abandon(database, policy, options.lock_timeout).await?;
        return print(json, &serde_json::json!({ "inbox": table }), |_| {
            format!("The adoption of {table} is abandoned. Its new indexes stay.")
        });
    }
    if options.dry_run {
        let mut connection = connect(config).await?;
        let examined = adopt::examine(&mut connection, policy).await?;
        let steps = examined.steps(policy, clock::now(), options.lock_timeout);
        let result = serde_json::json!({ "obstacles": examined.obstacles, "steps": steps });
        return print(json, &result, |_| {
            output::adoption(&examined.obstacles, &steps)
        });
    }
    let title = |step: &AdoptionStep| eprintln!("inboxd: {}", step.title);
    let mut connection = postgres::connect(database).await?;
    let progress = tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            if let Ok(Some(progress)) = adopt::index_progress(&mut connection).await {
                eprintln!("inboxd:   {progress}");
            }
        }
    });
    let report = adopt::adopt(database, policy, options.lock_timeout, title).await;
    progress.abort();
    report_run(config, report?, json).await
}

async fn unmanage(config: &Config, choice: &Choice, json: bool) -> Result<ExitCode> {
    let policy = choose(config, choice)?;
    maintenance::unmanage(database(config)?, policy).await?;
    print(json, &serde_json::json!({ "inbox": policy.table }), |_| {
        format!(
            "inboxd no longer manages {}. Remove it from the configuration.",
            policy.table
        )
    })
}

fn database(config: &Config) -> Result<&PgConnectOptions> {
    let url = config.database.url.as_ref();
    url.context(
        "no database is configured: set DATABASE_URL=postgres://user:password@host/database",
    )
}

async fn connect(config: &Config) -> Result<PgConnection> {
    Ok(postgres::connect(database(config)?).await?)
}

/// The inbox that is named, or the only one.
fn choose<'a>(config: &'a Config, choice: &Choice) -> Result<&'a Policy> {
    let names = || {
        let names: Vec<String> = config
            .inboxes
            .iter()
            .map(|policy| policy.table.to_string())
            .collect();
        names.join(", ")
    };
    match (&choice.inbox, config.inboxes.as_slice()) {
        (None, [policy]) => Ok(policy),
        (None, _) => bail!(
            "several inboxes are configured: add --inbox with one of {}",
            names()
        ),
        (Some(table), policies) => policies
            .iter()
            .find(|policy| policy.table == *table)
            .with_context(|| {
                format!(
                    "the inbox {table} is not configured; these are: {}",
                    names()
                )
            }),
    }
}

/// The name of the person in the audit.
fn actor() -> String {
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    user.unwrap_or_else(|_| "command line".into())
}
