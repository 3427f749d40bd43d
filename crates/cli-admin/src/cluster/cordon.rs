//! `milena cluster cordon` and `uncordon`, which set a broker's `cordoned.log.dirs` (KIP-1066).

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::join_all;
use milena_cli::output::Output;
use milena_client::admin::{ConfigChange, ConfigSource};
use milena_client::{Admin, Error, Target, check};
use milena_operations::cluster_state::with_fenced;
use milena_operations::throttle::broker;
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeLogDirsRequest;

use super::POLL_INTERVAL;
use crate::ItemResults;

const KEY: &str = "cordoned.log.dirs";
/// A change takes effect with the broker's next heartbeat.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns once the controller places replicas accordingly.
pub(super) async fn run(admin: &Admin, id: i32, cordons: bool, output: Output) -> Result<ExitCode> {
    let item = format!("broker {id}");
    let is_fenced = with_fenced(admin).await?.brokers.iter().any(|it| it.id == id && it.fenced);
    ensure!(!is_fenced, "{item} is not running, and only a running broker can change its {KEY}");

    let change = if cordons {
        ConfigChange::Set(KEY.to_owned(), "*".to_owned())
    } else if has_static_cordon(admin, id).await.with_context(|| item.clone())? {
        ConfigChange::Set(KEY.to_owned(), String::new())
    } else {
        ConfigChange::Delete(KEY.to_owned())
    };
    let mut results =
        ItemResults::new(if cordons { "cordoned: it keeps its replicas, and gets no more" } else { "uncordoned" });
    let outcome = alter(admin, id, change).await;
    if outcome.is_ok() {
        let started = Instant::now();
        while is_cordoned(admin, id).await.with_context(|| item.clone())? != cordons {
            ensure!(
                started.elapsed() < TIMEOUT,
                "{item} has not reported the change; `milena cluster` shows its state"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    results.add(output, &item, outcome);
    Ok(results.end(output))
}

/// Removing the dynamic value would bring such a one back.
async fn has_static_cordon(admin: &Admin, id: i32) -> Result<bool, Error> {
    let Some((_, entries)) = admin.describe_configs(vec![broker(id)], true).await?.pop() else { return Ok(false) };
    let mut synonyms = entries?.into_iter().filter(|entry| entry.name == KEY).flat_map(|entry| entry.synonyms);
    Ok(synonyms.any(|it| it.source == ConfigSource::StaticBroker && it.value.is_some_and(|value| !value.is_empty())))
}

async fn alter(admin: &Admin, id: i32, change: ConfigChange) -> Result<(), Error> {
    let outcomes = admin.alter_configs(vec![(broker(id), vec![change])], false).await?;
    outcomes.into_iter().try_for_each(|(_, outcome)| outcome)
}

/// Those of the brokers that report a cordon.
pub(super) async fn cordoned(admin: &Admin, brokers: &[i32]) -> BTreeSet<i32> {
    let states = join_all(brokers.iter().map(|&id| is_cordoned(admin, id))).await;
    brokers.iter().zip(states).filter(|(_, state)| matches!(state, Ok(true))).map(|(id, _)| *id).collect()
}

/// Whether none of a broker's working log directories takes new replicas.
async fn is_cordoned(admin: &Admin, id: i32) -> Result<bool, Error> {
    let request = DescribeLogDirsRequest { topics: Some(Vec::new()), ..Default::default() };
    let read = admin.client().call(Target::Broker(id), &request).read(|response| {
        check(response.error_code, None)?;
        let mut working = response.results.iter().filter(|dir| dir.error_code == ErrorCode::NONE.0).peekable();
        Ok(working.peek().is_some() && working.all(|dir| dir.is_cordoned))
    });
    read.await
}
