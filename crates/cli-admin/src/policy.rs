//! `milena policy`. `milena config set broker default` sets policies.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::connect;
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_config::policy::LOWERABLE;
use milena_operations::enumerate;
use milena_operations::policies::{self, BrokerKeys};
use serde_json::{Value, json};

/// Arguments of `milena policy`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists the policies with their patterns, their rules, and the topics that they select and protect.
    #[command(visible_alias = "ls")]
    List,
}

/// Runs one of the policy commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match arguments.command {
        Command::List => list(admin, output).await.context("listing policies"),
    })
}

async fn list(admin: &Admin, output: Output) -> Result<ExitCode> {
    let keys = BrokerKeys::read_any(admin).await?;
    let policies = keys.policies();
    let names = admin.list_topics().await?.into_iter().map(|topic| topic.name).collect::<BTreeSet<_>>();
    // Only the topics' own descriptions tell what the controller enforces.
    let candidates = Vec::from_iter(names.iter().filter(|name| policies.check_deletion(name).is_err()).cloned());
    let enforced = policies::of_topics(admin, &candidates).await?;

    let columns = ["policy", "topics", "exclude", "rules", "selected", "protected"];
    let mut table = Table::new(columns).with_hidden_columns(&["selected_topics"]);
    for policy in policies.all() {
        let filter = policy.topics();
        let selected = Vec::from_iter(names.iter().filter(|name| filter.matches(name)));
        let is_protected = |name: &&&String| {
            enforced.get(**name).is_some_and(|it| it.all().iter().any(|it| it.name == policy.name && it.protects()))
        };

        let mut rules = policy.rules.clone();
        if !policy.lowerable().is_empty() {
            rules.insert(LOWERABLE.to_owned(), policy.lowerable().join(","));
        }
        let rules = if output.is_table() {
            json!(Vec::from_iter(rules.iter().map(|(setting, value)| format!("{setting}={value}"))).join(" "))
        } else {
            json!(rules)
        };
        table.row([
            json!(policy.name),
            if filter.included.is_empty() { json!(["*"]) } else { json!(filter.included) },
            json!(filter.excluded),
            rules,
            json!(selected.len()),
            json!(selected.iter().filter(is_protected).count()),
            selected.iter().map(|name| Value::from(name.as_str())).collect(),
        ]);
    }
    output.table(&table);

    if keys.are_unknown {
        warn("this broker stores policies, but runs Kafka or an earlier Milena, and neither shows nor enforces them");
    }
    if !keys.differing.is_empty() {
        warn(&format!(
            "the list has the active controller's values of these static keys, in which this broker differs: {}",
            enumerate(keys.differing.keys())
        ));
    }
    for error in policies.errors() {
        warn(&format!("this key has no effect: {error}"));
    }
    Ok(ExitCode::SUCCESS)
}
