//! `milena client`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_cli::connect;
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_operations::clients::{Activity, Client, Coverage, Filter, Report, Usage};
use milena_operations::time::{age, now_ms};
use serde_json::{Value, json};

/// A broker that takes longer is named as missing.
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `milena client`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists the clients that have written or read in the last 24 hours, with their last errors.
    #[command(visible_alias = "ls")]
    List(List),
}

#[derive(clap::Args)]
struct List {
    /// Only the clients of this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only the clients that log in as this user.
    #[arg(long)]
    user: Option<String>,
    /// Only the clients with this id.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Only the clients with an error within five minutes of their last request.
    #[arg(long)]
    failing: bool,
}

/// Runs one of the client commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List(list) => list.run(admin, output).await.context("listing clients"),
    })
}

impl List {
    async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        // An empty list for a mistyped name would look like a topic without clients.
        if let Some(name) = &self.topic {
            let (_, described) =
                admin.describe_topics(std::slice::from_ref(name)).await?.pop().context("no response")?;
            described.with_context(|| format!("topic {name}"))?;
        }

        let user = self.user.as_deref().map(|user| user.strip_prefix("User:").unwrap_or(user).to_owned());
        let filter =
            Filter { topic: self.topic.clone(), user, client_id: self.client_id.clone(), is_failing: self.failing };
        let report = Report::read(&admin.within(BROKER_TIMEOUT), &filter).await?;

        if output.is_table() {
            output.table(&table(&report));
            report.scope().iter().for_each(|scope| output.note(scope));
        } else {
            let clients = Vec::from_iter(report.rows.iter().map(|(client, usage)| client_value(client, usage)));
            let brokers = Vec::from_iter(report.coverage.iter().map(|(id, coverage)| broker_value(*id, *coverage)));
            output.value(&json!({ "clients": clients, "brokers": brokers }));
        }
        report.gaps().iter().for_each(|gap| warn(gap));
        Ok(ExitCode::SUCCESS)
    }
}

fn table(report: &Report) -> Table {
    let columns = ["user", "client_id", "host", "software", "topic", "does", "bytes", "last_error", "seen"];
    let mut table = Table::new(columns).with_byte_columns(&["bytes"]);
    for (client, usage) in &report.rows {
        table.row([
            json!(client.known_user()),
            json!(client.client_id),
            json!(client.host),
            json!(client.software.as_deref().unwrap_or("unknown")),
            json!(client.topic),
            json!(client.activity.text()),
            json!(usage.bytes),
            json!(last_error(usage)),
            json!(usage.seen()),
        ]);
    }
    table
}

/// An error from which the client has recovered must not read as a current one.
fn last_error(usage: &Usage) -> Option<String> {
    let (code, age_ms) = usage.last_error?;
    Some(if usage.is_failing() { code.name().to_owned() } else { format!("{} ({} ago)", code.name(), age(age_ms)) })
}

fn client_value(client: &Client, usage: &Usage) -> Value {
    let (direction, api) = match client.activity {
        Activity::Writes(_) => ("writes", "Produce"),
        Activity::Reads => ("reads", "Fetch"),
        Activity::ReadsShared => ("reads", "ShareFetch"),
        Activity::LogsIn => ("logs in", "SaslAuthenticate"),
    };
    let writes = client.activity.acks().is_some();

    json!({
        "user": client.known_user(),
        "client_id": client.client_id,
        "host": client.host,
        "software": client.software,
        "listener": usage.listener,
        "topic": client.topic,
        "does": direction,
        "api": api,
        "api_version": (!client.is_login()).then_some(usage.api_version),
        "acks": client.activity.acks(),
        "codec": usage.codec.map(|codec| codec.name()),
        "idempotent": usage.codec.map(|_| usage.is_idempotent),
        "transactional": usage.codec.map(|_| usage.is_transactional),
        "bytes": usage.bytes,
        "records": writes.then_some(usage.records),
        "batches": writes.then_some(usage.batches),
        "errors": usage.errors,
        "failing": usage.is_failing(),
        "last_error": usage.last_error.map(|(code, _)| code.name()),
        "last_error_ms": usage.last_error.map(|(_, age_ms)| now_ms() - age_ms),
        "seen_ms": now_ms() - usage.seen_age_ms,
    })
}

fn broker_value(id: i32, coverage: Coverage) -> Value {
    match coverage {
        Coverage::Watched { ms, dropped_rows, omitted_rows } => json!({
            "broker": id,
            "state": "watching",
            "since_ms": now_ms() - ms,
            "dropped_rows": dropped_rows,
            "omitted_rows": omitted_rows,
        }),
        Coverage::Unsupported => json!({ "broker": id, "state": "unsupported" }),
        Coverage::Unresponsive => json!({ "broker": id, "state": "unresponsive" }),
    }
}
