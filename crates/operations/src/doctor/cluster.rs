//! Checks a cluster through the client APIs: broker addresses, clocks, partitions, disks, groups and transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_client::admin::{
    BrokerDescription, ConfigResource, GroupListing, Outcomes, ProducerState, QuorumDescription, ResourceType,
    TopicDescription, TopicPartition, TransactionFilter,
};
use milena_client::{Admin, Error};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::{Findings, Level, check_disk_space, quorum, writes};
use crate::abbreviate;
use crate::cluster_state::{active_controller, topic_outcomes, unless_deleted, with_fenced};
use crate::groups::{lags, total_lag};
use crate::throttle::Throttled;
use crate::time::now_ms;

/// Connect timeout per broker.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Clock skew above which a warning and an error are reported. Large skew breaks timestamps and timeouts.
const SKEW_MS: (i64, i64) = (1000, 60_000);
/// Age above which a transaction is reported: the default of `transaction.max.timeout.ms`.
const MAX_TRANSACTION_AGE_MS: i64 = 900_000;
/// Lag in records at which an active group is reported.
const HIGH_LAG: i64 = 100_000;
/// Maximum number of partitions checked for open transactions, with one request each.
const MAX_PARTITIONS_CHECKED: usize = 1000;

/// Runs all cluster checks.
///
/// # Errors
/// The cluster cannot be described.
pub async fn check(admin: &Admin, findings: &mut Findings) -> Result<(), Error> {
    let cluster = with_fenced(admin).await?;
    let (fenced, brokers): (Vec<_>, Vec<_>) = cluster.brokers.into_iter().partition(|broker| broker.fenced);
    let before = now_ms();
    let quorum = admin.describe_quorum().await;
    let after = now_ms();
    let controller = active_controller(&quorum, cluster.controller);
    let controller = controller.map_or_else(|| "none known".to_owned(), |id| id.to_string());
    let count = if brokers.len() == 1 { "1 broker".to_owned() } else { format!("{} brokers", brokers.len()) };
    findings.ok("cluster", format!("{}: {count}, controller {controller}", cluster.id));
    if !fenced.is_empty() {
        let ids = abbreviate(fenced.iter().map(|broker| broker.id));
        let advice = "Start these brokers, or run `milena cluster decommission` for any that are permanently removed.";
        findings.add(Level::Warning, "brokers", format!("fenced: {ids}"), advice);
    }
    let reachable = addresses(&brokers, findings).await;
    api_versions(admin, &reachable, findings).await;
    features(admin, findings).await;
    if let Ok(quorum) = &quorum {
        quorum::lag(quorum, findings);
    }
    controller_and_clock(quorum, before, after, findings);
    log_dirs(admin, &reachable, findings).await;
    match topic_outcomes(admin).await {
        Err(error) => findings.failed("topics", &error),
        Ok(outcomes) => {
            let topics = described(outcomes, findings);
            partitions(&topics, findings);
            unreplicated(&topics, brokers.len() + fenced.len(), findings);
            throttles(admin, &topics, findings).await;
            let rejecting = writes::check(admin, &reachable, &topics, findings).await;
            let factors = replication_factors(admin, &reachable).await;
            let listed = admin.list_groups(&[], &[]).await;
            let has_share_groups = listed.iter().flatten().any(|group| group.kind.eq_ignore_ascii_case("share"));
            // The controller places replicas on fenced brokers too.
            internal_topics(&topics, brokers.len() + fenced.len(), &factors, has_share_groups, findings);
            transactions(admin, &topics, &rejecting, findings).await;
            match listed {
                Ok(listed) => groups(admin, &listed, findings).await,
                Err(error) => findings.failed("groups", &error),
            }
        }
    }
    Ok(())
}

/// Why an address accepts no TCP connection, if that is so.
pub async fn connect_failure(host: &str, port: u16) -> Option<String> {
    if let Err(error) = lookup_host((host, port)).await {
        return Some(format!("cannot resolve the host name: {error}"));
    }
    match timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await {
        Err(_) => Some(format!("no connection within {} s", CONNECT_TIMEOUT.as_secs())),
        Ok(connected) => connected.err().map(|error| error.to_string()),
    }
}

/// Resolves and connects to each broker's advertised address. Returns the ids of the reachable brokers.
async fn addresses(brokers: &[BrokerDescription], findings: &mut Findings) -> Vec<i32> {
    let mut reachable = Vec::new();
    for broker in brokers {
        let location = format!("broker {} at {}:{}", broker.id, broker.host, broker.port);
        let port = u16::try_from(broker.port).unwrap_or(0);
        match connect_failure(&broker.host, port).await {
            None => {
                findings.ok("advertised address", format!("{location} accepts connections"));
                reachable.push(broker.id);
            }
            Some(reason) => findings.add(
                Level::Error,
                "advertised address",
                format!("{location}: {reason}"),
                "The broker may be down. If it is running, set its advertised.listeners to an address that clients can \
                 reach.",
            ),
        }
    }
    reachable
}

async fn api_versions(admin: &Admin, brokers: &[i32], findings: &mut Findings) {
    let mut served = Vec::new();
    for &broker in brokers {
        match admin.api_versions(broker).await {
            Err(error) => findings.failed("API versions", &format!("broker {broker}: {error}")),
            Ok(versions) => served.push((broker, versions)),
        }
    }
    let Some((first_id, first)) = served.first() else { return };
    let others: Vec<i32> = served.iter().filter(|(_, versions)| versions != first).map(|(broker, _)| *broker).collect();
    if others.is_empty() {
        findings.ok("API versions", format!("{} APIs, the same on all brokers", first.len()));
    } else {
        let noun = if others.len() == 1 { "broker" } else { "brokers" };
        let message = format!("different on {noun} {} than on broker {first_id}", abbreviate(others));
        let advice = "This is expected during an upgrade, and when Milena runs beside Apache Kafka, which may list other \
                      APIs. `milena cluster api-versions BROKER` lists them.";
        findings.add(Level::Note, "API versions", message, advice);
    }
}

async fn features(admin: &Admin, findings: &mut Findings) {
    match admin.describe_features().await {
        Err(error) => findings.failed("features", &error),
        Ok(found) => {
            let low = found.features.iter().filter(|feature| feature.finalized < feature.supported_max);
            let low = low.map(|it| format!("{} {} of {}", it.name, it.finalized, it.supported_max));
            match abbreviate(low) {
                none if none.is_empty() => findings.ok("features", "all at the latest level"),
                low => findings.add(
                    Level::Note,
                    "features",
                    format!("not at the latest level: {low}"),
                    "Once no older broker will rejoin, run `milena kafka-features --bootstrap-server … upgrade \
                     --release-version 4.4`.",
                ),
            }
        }
    }
}

/// Checks that the quorum leader responded, and measures clock skew. The leader is always caught up, so its
/// last-caught-up timestamp is its current time.
fn controller_and_clock(quorum: Result<QuorumDescription, Error>, before: i64, after: i64, findings: &mut Findings) {
    let quorum = match quorum {
        Err(error @ Error::Timeout { .. }) => {
            let advice = "Without one, no leaders are elected and no topics are created. Check that a majority of the \
                          controllers is running, and that the brokers can reach them.";
            return findings.add(Level::Error, "controller", format!("no active controller responds: {error}"), advice);
        }
        Err(error) => return findings.failed("clock", &error),
        Ok(quorum) => quorum,
    };
    let leader = quorum.voters.iter().find(|voter| voter.id == quorum.leader);
    let Some(remote) = leader.and_then(|leader| leader.last_caught_up) else { return };
    // The response was built at some point between `before` and `after`, so latency does not count as skew.
    let skew = remote.saturating_sub(remote.max(before).min(after));
    let message = format!("the clock of controller {} differs from this machine's by {skew} ms", quorum.leader);
    let advice = "Synchronize both with the same time servers. Retention and timestamps depend on these clocks.";
    match skew.saturating_abs() {
        abs_skew if abs_skew > SKEW_MS.1 => findings.add(Level::Error, "clock", message, advice),
        abs_skew if abs_skew > SKEW_MS.0 => findings.add(Level::Warning, "clock", message, advice),
        _ => findings.ok("clock", "in sync with this machine"),
    }
}

async fn log_dirs(admin: &Admin, brokers: &[i32], findings: &mut Findings) {
    let described = match admin.describe_log_dirs(brokers).await {
        Err(error) => return findings.failed("log directories", &error),
        Ok(described) => described,
    };
    for (broker, dirs) in described {
        let dirs = match dirs {
            Err(error) => {
                findings.failed("log directories", &format!("broker {broker}: {error}"));
                continue;
            }
            Ok(dirs) => dirs,
        };
        for dir in dirs {
            let location = format!("{} on broker {broker}", dir.path);
            if let Some(error) = dir.error {
                let advice = "Its partitions are offline. Check the disk, then restart the broker.";
                findings.add(Level::Error, "log directories", format!("{location}: {}", error.name()), advice);
            } else if let (Some(usable), Some(total)) = (dir.usable_bytes, dir.total_bytes) {
                check_disk_space(findings, &location, usable.unsigned_abs(), total.unsigned_abs());
            }
        }
    }
}

/// Reports throttles that have outlived their reassignment. A cluster that denies these requests gets no finding.
async fn throttles(admin: &Admin, topics: &[TopicDescription], findings: &mut Findings) {
    let left = Throttled::read(admin, topics).await.unwrap_or_default().temporary;
    if !left.is_empty() && admin.list_reassignments().await.is_ok_and(|moving| moving.is_empty()) {
        let advice = "They slow down replicas that catch up. Run the interrupted `milena cluster` command again, or \
                      `milena kafka-reassign-partitions --verify`.";
        findings.add(
            Level::Warning,
            "throttles",
            format!("set without a reassignment on {}", abbreviate(left)),
            advice,
        );
    }
}

/// Reports the topics that cannot be described, and returns the others.
fn described(outcomes: Outcomes<String, TopicDescription>, findings: &mut Findings) -> Vec<TopicDescription> {
    let (mut topics, mut failed) = (Vec::new(), Vec::new());
    for (name, outcome) in outcomes {
        match unless_deleted(outcome) {
            Ok(topic) => topics.extend(topic),
            Err(error) => failed.push(format!("{name} ({error})")),
        }
    }
    if !failed.is_empty() {
        findings.failed("topics", &abbreviate(failed));
    }
    topics
}

fn unreplicated(topics: &[TopicDescription], brokers: usize, findings: &mut Findings) {
    let single = topics.iter().filter(|it| !it.internal && it.partitions.iter().any(|it| it.replicas.len() == 1));
    let names = abbreviate(single.map(|topic| &topic.name));
    if brokers > 1 && !names.is_empty() {
        let advice = "They go offline with their broker. Add replicas with `milena cluster rebalance -r COUNT`.";
        findings.add(Level::Note, "topics", format!("with only one replica: {names}"), advice);
    }
}

fn partitions(topics: &[TopicDescription], findings: &mut Findings) {
    let (mut count, mut leaderless, mut under_replicated) = (0, Vec::new(), Vec::new());
    for topic in topics {
        for partition in &topic.partitions {
            let name = TopicPartition::new(topic.name.as_str(), partition.partition);
            count += 1;
            if partition.leader.is_none() {
                leaderless.push(name);
            } else if partition.in_sync.len() < partition.replicas.len() {
                under_replicated.push(name);
            }
        }
    }
    if leaderless.is_empty() && under_replicated.is_empty() {
        findings.ok("partitions", format!("{count}, all with a leader and all replicas in sync"));
    }
    if !leaderless.is_empty() {
        let message = format!("{} without a leader: {}", leaderless.len(), abbreviate(leaderless));
        let advice = "They cannot be read or written. Start the brokers that hold their replicas, or check their disks. \
             If no in-sync replica can return, `milena kafka-leader-election --election-type unclean` elects another, \
             which may lose records.";
        findings.add(Level::Error, "partitions", message, advice);
    }
    if !under_replicated.is_empty() {
        let message = format!("{} under-replicated: {}", under_replicated.len(), abbreviate(under_replicated));
        let advice =
            "A broker is down or too slow to stay in the ISR. `milena cluster` shows the state of each broker.";
        findings.add(Level::Warning, "partitions", message, advice);
    }
}

/// For each internal topic: its name, what creates it, what fails without it, and its replication factor config.
const INTERNAL: [(&str, &str, &str, &str); 3] = [
    ("__consumer_offsets", "a group commits", "Groups", "offsets.topic.replication.factor"),
    ("__transaction_state", "a transaction begins", "Transactions", "transaction.state.log.replication.factor"),
    (
        "__share_group_state",
        "a share group subscribes",
        "Share groups",
        "share.coordinator.state.topic.replication.factor",
    ),
];

/// The configured replication factors in the order of `INTERNAL`, from the first broker that responds.
async fn replication_factors(admin: &Admin, brokers: &[i32]) -> Vec<usize> {
    for broker in brokers {
        let resource = ConfigResource { kind: ResourceType::Broker, name: broker.to_string() };
        let Ok(described) = admin.describe_configs(vec![resource], false).await else { continue };
        let Some(Ok(entries)) = described.into_iter().next().map(|(_, entries)| entries) else { continue };
        let value = |key: &str| entries.iter().find(|entry| entry.name == key)?.value.as_deref()?.parse().ok();
        return INTERNAL.iter().map(|(.., key)| value(key).unwrap_or(0)).collect();
    }
    Vec::new()
}

fn internal_topics(
    topics: &[TopicDescription],
    brokers: usize,
    factors: &[usize],
    has_share_groups: bool,
    findings: &mut Findings,
) {
    // Many configurations predate share groups, and need no topic for them.
    let needed = INTERNAL.len() - usize::from(!has_share_groups);
    for (at, (name, purpose, feature, key)) in INTERNAL.into_iter().take(needed).enumerate() {
        let Some(topic) = topics.iter().find(|topic| topic.name == name) else {
            if let Some(factor) = factors.get(at).filter(|factor| **factor > brokers) {
                let message = format!("{name} cannot be created: {key} is {factor}, but the broker count is {brokers}");
                let advice = format!(
                    "{feature} do not work without it. Start more brokers, or set the factor to {brokers} or less and \
                     restart."
                );
                findings.add(Level::Error, "internal topics", message, advice);
                continue;
            }
            findings.ok("internal topics", format!("{name} does not exist yet; it is created when {purpose}"));
            continue;
        };
        let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0);
        let message = format!("{name}: {} partitions, {replicas} replicas", topic.partitions.len());
        if brokers > 1 && replicas < 2 {
            let advice = "With one replica, the loss of one broker stops groups or transactions. Add replicas with \
                          `milena cluster rebalance --replication-factor`.";
            findings.add(Level::Warning, "internal topics", message, advice);
        } else {
            findings.ok("internal topics", message);
        }
    }
}

async fn transactions(
    admin: &Admin,
    topics: &[TopicDescription],
    rejecting: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let filter = TransactionFilter { longer_than: Some(MAX_TRANSACTION_AGE_MS), ..TransactionFilter::default() };
    match admin.list_transactions(&filter).await {
        Err(error) => return findings.failed("transactions", &error),
        Ok(long) if !long.is_empty() => {
            let message = format!("running for more than 15 minutes: {}", abbreviate(long.into_iter().map(|it| it.id)));
            let advice =
                "`milena txn describe ID` shows their partitions, on which read_committed consumers are blocked.";
            findings.add(Level::Warning, "transactions", message, advice);
        }
        Ok(_) => {}
    }
    let led = topics.iter().filter(|topic| !topic.internal).flat_map(led_partitions);
    // The client would retry these until its timeout.
    let led: Vec<_> = led.filter(|partition| !rejecting.contains(&partition.to_string())).collect();
    let (mut hanging, mut checked) = (Vec::new(), 0);
    let now = now_ms();
    for partition in led.iter().take(MAX_PARTITIONS_CHECKED) {
        checked += 1;
        let Ok(producers) = admin.describe_producers(partition, None).await else { continue };
        if producers.iter().any(|producer| is_hanging(producer, now)) {
            hanging.push(format!("{}:{}", partition.topic, partition.partition));
        }
    }
    let skipped = led.len() - checked;
    if skipped > 0 {
        let advice = "`milena kafka-transactions find-hanging --broker-id ID` checks all partitions of a broker.";
        findings.add(Level::Note, "transactions", format!("{skipped} partitions were not checked"), advice);
    }
    if hanging.is_empty() {
        findings.ok("transactions", "no hanging transactions");
    } else {
        let message = format!("open for more than 15 minutes on {}", abbreviate(hanging));
        let advice = "They block read_committed consumers. Run `milena txn producers TOPIC:PARTITION`, then \
                      `milena txn abort`.";
        findings.add(Level::Error, "transactions", message, advice);
    }
}

async fn groups(admin: &Admin, groups: &[GroupListing], findings: &mut Findings) {
    let (mut inactive, mut slow) = (Vec::new(), Vec::new());
    for (group, partitions) in groups.iter().zip(lags(admin, groups).await) {
        match partitions.as_deref().map(total_lag) {
            Err(error) => findings.failed("groups", &format!("{}: {error}", group.id)),
            Ok(lag) if lag > 0 && group.state == "Empty" => inactive.push(format!("{} ({lag} records)", group.id)),
            Ok(lag) if lag >= HIGH_LAG => slow.push(format!("{} ({lag} records)", group.id)),
            Ok(_) => {}
        }
    }
    if inactive.is_empty() && slow.is_empty() {
        findings.ok("groups", format!("{}, none lagging", groups.len()));
    }
    if !inactive.is_empty() {
        let advice = "Start their consumers, or remove unused groups with `milena group delete`.";
        findings.add(Level::Note, "groups", format!("lagging and without members: {}", abbreviate(inactive)), advice);
    }
    if !slow.is_empty() {
        let advice =
            "Their consumers are too slow or stuck. `milena group describe GROUP` shows the lag of each partition.";
        findings.add(Level::Warning, "groups", format!("high lag: {}", abbreviate(slow)), advice);
    }
}

/// Partitions of a topic that have a leader.
fn led_partitions(topic: &TopicDescription) -> impl Iterator<Item = TopicPartition> {
    let led = topic.partitions.iter().filter(|partition| partition.leader.is_some());
    led.map(|partition| TopicPartition::new(topic.name.as_str(), partition.partition))
}

/// Whether a producer's transaction has been open for too long. False if its records have no timestamp.
fn is_hanging(producer: &ProducerState, now: i64) -> bool {
    let since = producer.last_timestamp;
    producer.transaction_start.is_some() && since >= 0 && now.saturating_sub(since) > MAX_TRANSACTION_AGE_MS
}

#[cfg(test)]
mod tests;
