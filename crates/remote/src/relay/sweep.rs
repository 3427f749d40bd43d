//! Deletes the relay's objects by their age alone. One that goes too early costs only traffic, or a restore's tail.

use std::io;
use std::time::Duration;

use futures_util::TryStreamExt;
use tokio::time::{Instant, sleep};

use super::Relay;

const SWEEPS_PER_RETENTION: u32 = 12;
/// A lower retention applies within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Half of the store's budget for small requests.
const CONCURRENCY: usize = 8;

/// Runs until it is dropped, also while no topic has the relay.
pub(super) async fn run(relay: &Relay) {
    let retention = || relay.metadata.config().milena_relay_retention();
    let mut last_turn = None;
    let mut is_failing = false;
    loop {
        let since = Instant::now();
        while since.elapsed() < retention() / SWEEPS_PER_RETENTION {
            sleep(CHECK_INTERVAL.min(retention() / SWEEPS_PER_RETENTION)).await;
        }
        let Ok(all) = relay.directory() else { continue };
        let retention_ms = i64::try_from(retention().as_millis()).unwrap_or(i64::MAX);
        let turn = relay.env.now_ms() / (retention_ms / 2);
        let sweeps_all = has_turn(relay, turn) && last_turn.replace(turn) != Some(turn);
        let directory = if sweeps_all { all } else { format!("{all}{}/", relay.metadata.node.id) };
        let swept = sweep(relay, &directory, relay.env.now_ms().saturating_sub(retention_ms)).await;
        if !std::mem::replace(&mut is_failing, swept.is_err())
            && let Err(error) = swept
        {
            tracing::warn!(%error, "cannot delete the relay's old objects; this will be retried");
        }
    }
}

/// The active brokers take turns with the whole cluster's directory, for the sake of the absent ones.
fn has_turn(relay: &Relay, turn: i64) -> bool {
    let image = relay.metadata.image();
    let active = Vec::from_iter(image.cluster().brokers().filter(|it| it.is_active()).map(|it| it.id));
    (turn as usize).checked_rem(active.len()).is_some_and(|at| active[at] == relay.metadata.node.id)
}

async fn sweep(relay: &Relay, directory: &str, before_ms: i64) -> io::Result<()> {
    let objects = relay.store.objects();
    let expired = objects.list(directory).try_filter(|object| std::future::ready(object.modified_ms < before_ms));
    expired.try_for_each_concurrent(CONCURRENCY, async |object| objects.delete(&object.key).await).await
}
