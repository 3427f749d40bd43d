//! `milena cluster heal`.

mod probe;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use milena_cli::commands::DRY_RUN;
use milena_cli::connect;
use milena_cli::failure::{Multiple, usage};
use milena_cli::output::{Format, Output, print};
use milena_cli::signal::Signal;
use milena_client::Admin;
use milena_operations::cluster_state::GRANT_TOPICS;
use milena_operations::heal::{self, Event, Options};
use milena_operations::time;
use serde_json::{Value, json};

use self::probe::Probe;
use super::execute::{UNFINISHED, parse_rate};

/// Arguments of `milena cluster heal`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Moves the replicas, and waits until they are in sync. Without it, nothing is changed.
    #[arg(long)]
    execute: bool,
    /// Keeps running, and also fills the brokers that join or return. Without it, every broker that is down now is lost.
    #[arg(long, requires = "execute")]
    watch: bool,
    /// With --watch: how long a broker must be down to be lost, and the cluster healthy before a broker is filled.
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse_delay, requires = "watch")]
    after: Duration,
    /// Limits the bytes per second that each broker sends and receives for the moves.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    throttle: Option<i64>,
    /// Starts no move while more brokers with replicas are down.
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    max_lost: u16,
    /// Lets a partition span fewer racks than before, if no other broker can take its replica.
    #[arg(long)]
    cross_racks: bool,
    /// With --watch: serves /metrics and /livez here, so that a dead loop is noticed. `:PORT` means all interfaces.
    #[arg(long, value_name = "HOST:PORT", requires = "watch")]
    listen: Option<String>,
}

fn parse_delay(text: &str) -> Result<Duration, &'static str> {
    let ms = time::duration_ms(text).ok_or("expected a duration, such as 90s or 30m")?;
    Ok(Duration::from_millis(ms.unsigned_abs()))
}

/// Prints a line for each decision, and carries it out on request.
pub(crate) fn run(arguments: &Arguments, at: &connect::Arguments) -> Result<ExitCode> {
    if at.format() == Format::Yaml {
        return Err(usage!("-o yaml: not supported; use -o json for one object per line"));
    }

    let &Arguments { execute, watch, after, throttle, max_lost, cross_racks, ref listen } = arguments;
    let options = Options { throttle, max_lost: max_lost.into(), cross_racks };
    let output = at.output();
    if watch {
        let connection = at.connection(Vec::new())?.with_connect_retries();
        let probe = listen.as_deref().map(Probe::start).transpose()?;
        connect::run(&connection, async |admin| {
            keep_healing(admin, options, after, output, probe.as_ref()).await;
            Ok(ExitCode::SUCCESS)
        })
    } else if execute {
        at.with_admin(async |admin| heal_once(admin, options, output).await)
    } else {
        at.with_admin(async |admin| preview(admin, options, output).await)
    }
}

async fn preview(admin: &Admin, options: Options, output: Output) -> Result<ExitCode> {
    let events = heal::preview(admin, options).await.context("describing the cluster")?;
    for event in &events {
        print_event(event, output, false);
    }

    if events.iter().all(|event| matches!(event, Event::Unconfirmed(_))) {
        output.note("nothing to heal");
    } else if events.iter().any(|event| matches!(event, Event::Move(_))) {
        output.note(DRY_RUN);
    }
    Ok(ExitCode::SUCCESS)
}

async fn heal_once(admin: &Admin, options: Options, output: Output) -> Result<ExitCode> {
    let mut has_moves = false;
    let mut hidden = None;
    let mut known = "";
    let mut report = |event: Event| {
        if let Event::Hidden(topics) = &event {
            hidden = Some(topics.clone());
        }
        if matches!(event, Event::Unconfirmed(_)) {
            known = ", as far as this login can see";
        }
        has_moves |= matches!(event, Event::Move(_) | Event::Resumed(_));
        print_event(&event, output, true);
    };
    let outcome = tokio::select! {
        outcome = heal::once(admin, options, &mut report) => outcome.map_err(anyhow::Error::from),
        signal = Signal::shutdown_requested() => Err(anyhow!("{} received", signal.name())),
    };

    let left = outcome.context(if has_moves { UNFINISHED } else { "healing the cluster" })?;
    ensure!(left == 0, "partitions that are not healed: {left}");
    if let Some(hidden) = hidden {
        return Err(Multiple(vec![format!("{hidden}; they may need healing"), format!("  {GRANT_TOPICS}")]).into());
    }
    let outcome = if has_moves { "no replica is left on a lost broker" } else { "nothing to heal" };
    output.note(&format!("{outcome}{known}"));
    Ok(ExitCode::SUCCESS)
}

/// Ends at a signal. The started moves continue with their throttles, which the next run removes.
async fn keep_healing(admin: &Admin, options: Options, after: Duration, output: Output, probe: Option<&Probe>) {
    let mut report = |event: Event| print_event(&event, output, true);
    let on_round = |status| probe.iter().for_each(|probe| probe.on_round(status));
    tokio::select! {
        never = heal::watch_with_status(admin, options, after, &mut report, &on_round) => match never {},
        _ = Signal::shutdown_requested() => {}
    }
}

fn print_event(event: &Event, output: Output, executed: bool) {
    let time = time::format(time::now_ms());
    if !output.is_table() {
        print(&format!("{}\n", value(event, &time, executed)));
    } else if executed {
        output.note(&format!("{time} {event}"));
    } else {
        output.note(&event.to_string());
    }
}

fn value(event: &Event, time: &str, executed: bool) -> Value {
    let mut value = json!({ "time": time, "event": event.kind(), "executed": executed, "message": event.to_string() });
    if let Some(broker) = event.broker() {
        value["broker"] = json!(broker);
    }
    if let Some(name) = event.partition() {
        value["topic"] = json!(&*name.topic);
        value["partition"] = json!(name.partition);
    }

    match event {
        Event::Move(planned) => {
            value["replicas"] = json!(planned.old);
            value["new_replicas"] = json!(planned.new);
            value["bytes"] = json!(planned.bytes);
        }
        Event::FillBlocked(_, obstacle) => value["reason"] = json!(obstacle.kind()),
        Event::LowerRate(_, rate) => value["rate"] = json!(rate),
        Event::Progress(progress) => {
            value["moves"] = json!(progress.moves);
            value["copied_bytes"] = json!(progress.copied);
            value["bytes"] = json!(progress.total);
        }
        Event::Hidden(hidden) => value["topics"] = json!(hidden.0),
        Event::Unconfirmed(silent) => value["brokers"] = json!(silent),
        Event::Cancelled(_, obstacle) => value["reason"] = json!(obstacle.kind()),
        Event::Blocked(names, obstacle) => {
            value["reason"] = json!(obstacle.kind());
            value["partitions"] =
                names.iter().map(|it| json!({ "topic": &*it.topic, "partition": it.partition })).collect();
        }
        _ => {}
    }
    value
}
