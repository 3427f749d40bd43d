//! The flags that several commands on mirrors share.

use std::time::Duration;

use anyhow::{Result, bail};
use milena_cli::commands::{self, DRY_RUN};
use milena_cli::connect;
use milena_cli::output::{Output, escape, print_error};
use milena_cli::signal::Signal;
use milena_operations::mirror::{MirrorError, Settings, Wait, key};
use milena_operations::{throttle, time};
use serde_json::{Value, json};

/// The flags that select what a mirror copies.
#[derive(clap::Args)]
pub(super) struct Selection {
    /// The topics to copy; `*` stands for any text [default: all that do not begin with __]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    topic: Vec<String>,
    /// Topics to leave out.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    exclude: Vec<String>,
    /// The groups whose offsets are copied; can be repeated [default: all]
    #[arg(long, value_name = "PATTERN", value_parser = group_pattern)]
    group: Vec<String>,
    /// Groups to leave out, such as one that reads in both clusters.
    #[arg(long, value_name = "PATTERN", value_parser = group_pattern)]
    exclude_group: Vec<String>,
    /// Copies all ACLs, except those on the cluster.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    acls: Option<bool>,
    /// A topic config that overrides the source's; can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Keeps records by this cluster's retention, also after the source has deleted them.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    own_retention: Option<bool>,
    /// Limits the bytes per second that each broker copies, such as 50MiB; `none` removes the limit.
    #[arg(long, value_name = "BYTES", value_parser = rate)]
    throttle: Option<String>,
}

impl Selection {
    /// The settings of the given flags.
    pub(super) fn settings(&self) -> Result<Settings> {
        let list =
            |patterns: &[String]| (!patterns.is_empty()).then(|| patterns.join("\n").trim_matches('\n').to_owned());
        let flags = [
            (key::TOPICS, list(&self.topic)),
            (key::EXCLUDED_TOPICS, list(&self.exclude)),
            (key::GROUPS, list(&self.group)),
            (key::EXCLUDED_GROUPS, list(&self.exclude_group)),
            (key::ACLS, self.acls.map(|is_on| is_on.to_string())),
            (key::OWN_RETENTION, self.own_retention.map(|is_on| is_on.to_string())),
            (key::THROTTLE, self.throttle.clone()),
        ];
        let given = flags
            .into_iter()
            .filter_map(|(key, value)| Some((key.to_owned(), Some(value?).filter(|it| !it.is_empty()))));
        let configs = connect::without_units(commands::assignments(&self.set)?)?.into_iter();
        Ok(given.chain(configs.map(|(name, value)| (format!("{}{name}", key::TOPIC_CONFIG), Some(value)))).collect())
    }
}

/// The flags of a change that the brokers take time for.
#[derive(clap::Args)]
pub(super) struct Execution {
    /// Applies the plan. Without it, nothing is changed.
    #[arg(long)]
    pub execute: bool,
    /// How long each step may wait for the brokers, such as 30s or 10m.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = time::duration)]
    wait: Duration,
}

impl Execution {
    /// Runs a change until it is complete or a signal arrives.
    pub(super) async fn run<T>(&self, change: impl AsyncFnOnce(&mut Wait) -> Result<T, MirrorError>) -> Result<T> {
        let mut wait = with_progress(self.wait);
        let signal = tokio::select! {
            signal = Signal::shutdown_requested() => signal,
            outcome = change(&mut wait) => return Ok(outcome?),
        };
        bail!("{} received; {}", signal.name(), wait.outcome)
    }
}

pub(super) fn with_progress(limit: Duration) -> Wait {
    Wait::new(limit).with_listener(|pending| match pending {
        [] => {}
        [only] => print_error(&format!("waiting: {}\n", escape(only))),
        [first, others @ ..] => print_error(&format!("waiting: {} (and {} more)\n", escape(first), others.len())),
    })
}

/// Ends the output of a change: with its one document, or below the tables with `result`.
pub(super) fn conclude(output: Output, mut document: Value, is_executed: bool, result: &str) {
    output.note(if is_executed { result } else { DRY_RUN });
    if !output.is_table() {
        document["executed"] = json!(is_executed);
        output.value(&document);
    }
}

/// A regular expression, as MirrorMaker takes it, would match nothing without an error.
pub(super) fn topic_pattern(text: &str) -> Result<String, &'static str> {
    let is_valid = text != ".*" && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-*".contains(c));
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected a topic's name, in which * stands for any text, and no regular expression")
}

fn group_pattern(text: &str) -> Result<String, &'static str> {
    if text.contains(['\n', '\r']) { Err("write * in place of a line break") } else { Ok(text.to_owned()) }
}

fn rate(text: &str) -> Result<String, &'static str> {
    let rate = if text == "none" { Some(String::new()) } else { throttle::parse_rate(text).map(|it| it.to_string()) };
    rate.ok_or("expected bytes per second, such as 50MiB, or none")
}
