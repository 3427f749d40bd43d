//! Explains a timeout by a quorum without a majority, or by an advertised address that cannot be reached. The bootstrap
//! server responds in both cases, so the error itself does not show the cause.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::admin::{QuorumDescription, QuorumReplica};
use milena_client::{Client, Error};
use milena_operations::cluster_state::{RESTORE_QUORUM, lacks_majority};
use milena_operations::{abbreviate, doctor};

use crate::probe;

const METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for the controller if most brokers are down. A broker without a controller does not respond at all.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(400);
/// A running voter fetches at least every 500 ms.
const MAX_FETCH_INTERVAL_MS: i64 = 1500;

/// A broker in the metadata that accepts no connection.
struct Unreachable {
    id: i32,
    description: String,
}

/// The cause of a timeout, with a suggested fix.
pub(crate) enum Cause {
    NoMajority(String),
    Address(String),
}

/// Names the cause of a timeout, with a suggested fix. The first call blocks while it checks the cluster.
pub fn diagnosis() -> Option<String> {
    static FOUND: OnceLock<Option<Cause>> = OnceLock::new();
    let found = FOUND.get_or_init(|| probe::run(|client| Box::pin(async move { check(&client).await })));
    found.as_ref().map(|(Cause::NoMajority(advice) | Cause::Address(advice))| advice.clone())
}

/// As [`diagnosis`], for a command that is still waiting. `client` must be new.
pub(crate) async fn check(client: &Client) -> Option<Cause> {
    let cluster = tokio::time::timeout(METADATA_TIMEOUT, client.cluster()).await.ok()?.ok()?;
    let checks = cluster.brokers().map(async |broker| {
        let reason = doctor::connect_failure(&broker.host, broker.port).await?;
        let description = format!("{}:{} of broker {} ({reason})", broker.host, broker.port, broker.id);
        Some(Unreachable { id: broker.id, description })
    });
    let unreachable = Vec::from_iter(join_all(checks).await.into_iter().flatten());
    let addresses = abbreviate(unreachable.iter().map(|it| &it.description));

    // One of the brokers has just responded, so if none can be reached, the addresses are wrong.
    let brokers = cluster.brokers().count();
    if unreachable.is_empty() || unreachable.len() < brokers {
        let timeout = if unreachable.len() * 2 > brokers { CONFIRMATION_TIMEOUT } else { probe::TIMEOUT };
        if is_lost(&client.admin().within(timeout).describe_quorum().await, &unreachable) {
            let down = if addresses.is_empty() { String::new() } else { format!(" Cannot reach {addresses}.") };
            return Some(Cause::NoMajority(format!(
                "No active controller responds: the quorum seems to have lost its majority. Until it is back, no \
                 metadata can change, and no leader is elected.{down} {RESTORE_QUORUM}"
            )));
        }
    }

    if unreachable.is_empty() {
        return None;
    }
    Some(Cause::Address(format!(
        "Cannot reach the advertised address {addresses}. If the broker is running, set its advertised.listeners to an \
         address that clients can reach."
    )))
}

/// A leader responds for some seconds after it has lost its majority.
fn is_lost(quorum: &Result<QuorumDescription, Error>, unreachable: &[Unreachable]) -> bool {
    let has_dead_majority = |quorum: &QuorumDescription| {
        let now = quorum.voters.iter().filter_map(|voter| voter.last_fetch).max().unwrap_or_default();
        let is_dead = |voter: &&QuorumReplica| {
            unreachable.iter().any(|broker| broker.id == voter.id)
                && voter.last_fetch.is_none_or(|then| now.saturating_sub(then) > MAX_FETCH_INTERVAL_MS)
        };
        quorum.voters.iter().filter(is_dead).count() * 2 >= quorum.voters.len()
    };
    lacks_majority(quorum) || quorum.as_ref().is_ok_and(has_dead_majority)
}
