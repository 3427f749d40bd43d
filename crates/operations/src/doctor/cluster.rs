//! Checks a cluster through the client APIs: broker addresses, clocks, partitions, disks, groups and transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::admin::{
    BrokerDescription, ConfigResource, Feature, Outcomes, QuorumDescription, Reassignment, ResourceType,
    TopicDescription, TopicPartition,
};
use milena_client::{Admin, Error};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::{
    Findings, Level, Stores, check_volume, coordinators, mirrors, paths, placement, quorum, relay, remote, replicas,
    rpo, settings, writes,
};
use crate::abbreviate;
use crate::cluster_state::{
    GRANT_DESCRIBE, GRANT_TOPICS, HostedTopics, NEEDS_DESCRIBE, RESTORE_QUORUM, UPGRADE_QUORUM, Visibility,
    active_controller, is_denied, lacks_majority, topic_outcomes, unless_deleted, with_fenced,
};
use crate::recovery::{self, Reports};
use crate::throttle::Throttled;

/// An absent controller has its own finding, and must not delay the others.
const MOVES_TIMEOUT: Duration = Duration::from_secs(2);

/// Connect timeout per broker.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Clock skew above which a warning and an error are reported. Large skew breaks timestamps and timeouts.
const SKEW_MS: (i64, i64) = (1000, 60_000);

/// Runs all cluster checks within `budget`. They run at the same time, so that one that hangs leaves time for the others.
///
/// # Errors
/// The cluster cannot be described.
pub async fn check(admin: &Admin, budget: Duration, stores: Stores, findings: &mut Findings) -> Result<(), Error> {
    let admin = &admin.within(budget);
    let controller = admin.detached();
    let cluster = with_fenced(&admin.within(budget / 2)).await?;
    let (fenced, brokers): (Vec<_>, Vec<_>) = cluster.brokers.into_iter().partition(|broker| broker.fenced);
    let [mut of_brokers, mut of_data, mut of_stores] = <[Findings; 3]>::default();
    let read_quorum = async {
        let before = admin.now_ms();
        let quorum = controller.within(budget / 3 * 2).describe_quorum().await;
        (quorum, before, admin.now_ms())
    };
    let mut visible = Visibility::Complete;
    let others = async {
        let topics = topic_outcomes(admin).await;
        let (responsive, reports) = reach(&admin.within(budget / 3), &brokers, &mut of_brokers).await;
        let admin = &admin.skipping(&reports.unresponsive);
        api_versions(admin, &responsive, &mut of_brokers).await;
        features(admin, &mut of_brokers).await;
        replicas::check(&reports, &mut of_data);
        match topics {
            Err(error) => of_data.failed("topics", &error),
            Ok(outcomes) => {
                let topics = described(outcomes, &mut of_data);
                let absent: Vec<i32> = fenced.iter().map(|broker| broker.id).collect();
                if let Some(message) = reports.repair_summary(&topics, &absent) {
                    let advice = "These brokers may have the only intact copy, so start them. If one is gone for good, \
                                  `milena cluster unregister` gives its records up.";
                    of_data.add(Level::Error, "replicas", message, advice);
                }
                let silent = [absent, reports.stalled(), reports.unresponsive.clone()].concat();
                let running = Vec::from_iter(responsive.iter().copied().filter(|id| !silent.contains(id)));
                let hosted = Box::pin(HostedTopics::read(admin, budget / 6, &running, &silent)).await;
                visible = hosted.compare(admin, &topics).await;
                visibility(&visible, &mut of_data);
                // A broker that seems empty may have hidden topics.
                if visible.check().is_ok() {
                    placement::check(&brokers, &topics, &reports, &mut of_data);
                }

                // The controller places replicas on fenced brokers too.
                let registered = brokers.len() + fenced.len();
                let admin = admin.skipping(&reports.stalled());
                let probe = async {
                    let switched_off =
                        remote::switched_off(&admin, &responsive, &topics, &reports.remote, &mut of_stores);
                    if let Err(error) = Box::pin(switched_off).await {
                        of_stores.failed(remote::CHECK, &error);
                    }
                    Box::pin(remote::unrestorable(&admin, &topics, &reports.remote, &mut of_stores)).await;
                    if stores == Stores::Probe && !reports.remote.stores.is_empty() {
                        Box::pin(remote::probe(&admin, &reports.remote, &mut of_stores)).await;
                    }
                };
                tokio::join!(Box::pin(data(&admin, &responsive, registered, &topics, &reports, &mut of_data)), probe);
            }
        }
        reports
    };
    let ((quorum, before, after), reports) = tokio::join!(read_quorum, others);
    let leader = active_controller(&quorum, cluster.controller);
    let leader = leader.map_or_else(|| "none known".to_owned(), |id| id.to_string());
    let count = if brokers.len() == 1 { "1 broker".to_owned() } else { format!("{} brokers", brokers.len()) };
    findings.ok("cluster", format!("{}: {count}, controller {leader}", cluster.id));
    if !fenced.is_empty() {
        let ids = abbreviate(fenced.iter().map(|broker| broker.id));
        let advice = "Check their processes, machines and networks; they return by themselves once they respond. Run \
                      `milena cluster decommission` for any that are permanently removed.";
        findings.add(Level::Warning, "brokers", format!("fenced: {ids}"), advice);
    }
    findings.append([of_brokers]);
    if let Ok(quorum) = &quorum {
        quorum::lag(quorum, findings);
    }
    let is_stale = lacks_majority(&quorum) || !reports.unresponsive.is_empty();
    controller_and_clock(quorum, before, after, findings);
    findings.append([of_data, of_stores]);
    remote::check(&reports.remote, findings);
    rpo::check(&reports.remote, findings);
    if visible.check().is_err() {
        narrow_to_visible(findings);
    }
    if is_stale {
        doubt_metadata(findings);
    }
    Ok(())
}

/// Reports the topics that the other checks leave out.
pub(super) fn visibility(visibility: &Visibility, findings: &mut Findings) {
    let Some(message) = visibility.warning() else { return };
    match visibility.check() {
        Err(_) => findings.add(Level::Warning, "permissions", message, GRANT_TOPICS),
        Ok(()) => findings.add(Level::Note, "permissions", message, "A login with Describe on all topics misses none."),
    }
}

/// Says of the passed checks that rest on the list of topics how far they go. A group's offsets in a hidden topic are
/// hidden too.
fn narrow_to_visible(findings: &mut Findings) {
    let passed = findings.all.iter_mut().filter(|finding| finding.level == Level::Ok);
    for finding in passed.filter(|finding| ["partitions", "groups", "transactions"].contains(&finding.check)) {
        finding.message += ", in the topics that this login may describe";
    }
}

/// Withdraws the passed checks that rest on the metadata alone.
fn doubt_metadata(findings: &mut Findings) {
    let passed = findings.all.iter_mut().filter(|finding| finding.level == Level::Ok);
    for finding in passed.filter(|finding| ["cluster", "quorum", "partitions"].contains(&finding.check)) {
        finding.level = Level::Warning;
        finding.message = format!("unknown; last recorded: {}", finding.message);
        finding.advice = Some("A failure shows here only once a controller has noticed it.".to_owned());
    }
}

/// Reports the brokers that do not respond. Returns the others, and their reports.
async fn reach(admin: &Admin, brokers: &[BrokerDescription], findings: &mut Findings) -> (Vec<i32>, Reports) {
    let ids: Vec<i32> = brokers.iter().map(|broker| broker.id).collect();
    let (reachable, reports) = tokio::join!(addresses(admin, brokers, findings), Reports::read(admin, &ids));
    let (hung, responsive): (Vec<i32>, _) = reachable.into_iter().partition(|id| reports.unresponsive.contains(id));
    if !hung.is_empty() {
        let advice = "They accept connections, so the process may be paused or blocked by its disk. Check their logs.";
        findings.add(Level::Error, "brokers", format!("not responding: {}", abbreviate(hung)), advice);
    }
    (responsive, reports)
}

/// Checks disks, partitions, transactions and groups, on the brokers that `admin` does not skip.
async fn data(
    admin: &Admin,
    brokers: &[i32],
    registered: usize,
    topics: &[TopicDescription],
    reports: &Reports,
    findings: &mut Findings,
) {
    let brokers: Vec<i32> = brokers.iter().copied().filter(|id| !admin.skips(*id)).collect();
    let [mut of_throttles, mut of_writes, mut of_settings, mut of_acls, mut of_mirrors] = <[Findings; 5]>::default();
    let mut of_policies = Findings::default();
    let mut of_transactions = coordinators::offline(admin, topics, "__transaction_state", "transactions");
    let mut of_groups = coordinators::offline(admin, topics, "__consumer_offsets", "groups");
    let groups = async {
        let (listed, mirrors) = tokio::join!(admin.list_groups(&[], &[]), mirrors::read(admin, &mut of_mirrors));
        match &listed {
            Ok(listed) => coordinators::groups(admin, listed, &mirrors, &mut of_groups).await,
            Err(error) => of_groups.failed("groups", error),
        }
        (listed.iter().flatten().any(|group| group.kind.eq_ignore_ascii_case("share")), mirrors)
    };
    let mut of_memory = Findings::default();
    let mut of_producers = Findings::default();
    let mut of_durability = Findings::default();
    let mut of_certificates = Findings::default();
    let (factors, (has_share_groups, mirrors), open, relays, moves, ..) = tokio::join!(
        replication_factors(admin, &brokers),
        groups,
        writes::check(admin, &brokers, topics, &mut of_writes),
        Box::pin(crate::relay::Reports::read(admin, None, true)),
        reassignments(admin, topics),
        coordinators::long_transactions(admin, &mut of_transactions),
        throttles(admin, topics, &mut of_throttles),
        settings::check_hidden(admin, &brokers, &mut of_settings),
        Box::pin(super::memory::check(admin, &brokers, &mut of_memory)),
        settings::check_acls(admin, &mut of_acls),
        Box::pin(super::policies::check(admin, &brokers, topics, &mut of_policies)),
        Box::pin(super::producers::check(admin, topics, reports, &mut of_producers)),
        Box::pin(super::durability::check(admin, topics, &mut of_durability)),
        Box::pin(super::certificates::check(admin, &brokers, &mut of_certificates)),
        log_dirs(admin, &brokers, reports, findings),
    );
    partitions(topics, &moves, findings);
    unreplicated(topics, registered, findings);
    findings.append([of_durability, of_throttles, of_writes, of_producers]);
    internal_topics(topics, registered, &factors, has_share_groups, findings);
    coordinators::hanging_transactions(&open, &mirrors, &mut of_transactions);
    findings.append([of_transactions, of_groups, of_settings, of_memory, of_policies, of_acls, of_mirrors]);
    findings.append([of_certificates]);
    relay::check(&relays, findings);
}

/// Why an address accepts no TCP connection, if that is so.
pub async fn connect_failure(host: &str, port: u16) -> Option<String> {
    let connect = async {
        if let Err(error) = lookup_host((host, port)).await {
            return Some(format!("cannot resolve the host name: {error}"));
        }
        TcpStream::connect((host, port)).await.err().map(|error| error.to_string())
    };
    failure_or_timeout(connect).await
}

/// As [`connect_failure`], on the network that the client uses.
async fn client_connect_failure(admin: &Admin, host: &str, port: u16) -> Option<String> {
    let Some(connector) = admin.connector() else { return connect_failure(host, port).await };
    failure_or_timeout(async { connector.connect(host, port).await.err().map(|error| error.to_string()) }).await
}

async fn failure_or_timeout(connect: impl Future<Output = Option<String>>) -> Option<String> {
    let late = |_| Some(format!("no connection within {} s", CONNECT_TIMEOUT.as_secs()));
    timeout(CONNECT_TIMEOUT, connect).await.unwrap_or_else(late)
}

/// Resolves and connects to each broker's advertised address. Returns the ids of the reachable brokers.
async fn addresses(admin: &Admin, brokers: &[BrokerDescription], findings: &mut Findings) -> Vec<i32> {
    let mut reachable = Vec::new();
    let attempts: Vec<_> =
        brokers.iter().map(|it| client_connect_failure(admin, &it.host, it.port.try_into().unwrap_or(0))).collect();
    for (broker, failure) in brokers.iter().zip(join_all(attempts).await) {
        let location = format!("broker {} at {}:{}", broker.id, broker.host, broker.port);
        match failure {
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
    let requests: Vec<_> = brokers.iter().map(|&broker| admin.api_versions(broker)).collect();
    for (&broker, versions) in brokers.iter().zip(join_all(requests).await) {
        match versions {
            Err(error) => findings.failed("API versions", &format!("broker {broker}: {error}")),
            Ok(versions) => served.push((broker, versions)),
        }
    }
    let Some((first_id, first)) = served.first() else { return };
    let others: Vec<i32> = served.iter().filter(|(_, versions)| versions != first).map(|(broker, _)| *broker).collect();
    if others.is_empty() {
        findings.ok("API versions", format!("{} APIs, the same on all brokers", first.len()));
    } else {
        let message = format!("different on {} than on broker {first_id}", recovery::brokers(&others));
        let advice = "This is expected during an upgrade, and when Milena runs beside Apache Kafka, which may list other \
                      APIs. `milena cluster api-versions BROKER` lists them.";
        findings.add(Level::Note, "API versions", message, advice);
    }
}

async fn features(admin: &Admin, findings: &mut Findings) {
    let mut low = match admin.describe_features().await {
        Err(error) => return findings.failed("features", &error),
        Ok(found) => found.features,
    };
    low.retain(|feature| feature.finalized < feature.supported_max);
    if low.is_empty() {
        return findings.ok("features", "all at the latest level");
    }
    // `--release-version` would also make the quorum dynamic, where a voter with a new disk must be added again.
    let (kraft, others): (Vec<Feature>, _) = low.into_iter().partition(|feature| feature.name == "kraft.version");
    let flags: Vec<_> = others.iter().map(|it| format!("--feature {}={}", it.name, it.supported_max)).collect();
    let upgrade = format!(
        "Once no older broker will rejoin, run `milena kafka-features --bootstrap-server … upgrade {}`.",
        flags.join(" ")
    );
    let stay_static = format!(
        "A static quorum needs no upgrade. Only to change its voters, restart the controllers with \
         controller.quorum.auto.join.enable=true, so that one with a new disk votes again, and then {UPGRADE_QUORUM}."
    );
    for (low, advice) in [(others, upgrade), (kraft, stay_static)].into_iter().filter(|(low, _)| !low.is_empty()) {
        let levels = abbreviate(low.iter().map(|it| format!("{} {} of {}", it.name, it.finalized, it.supported_max)));
        findings.add(Level::Note, "features", format!("not at the latest level: {levels}"), advice);
    }
}

/// Checks that the quorum leader responded, and measures clock skew. The leader is always caught up, so its
/// last-caught-up timestamp is its current time.
fn controller_and_clock(quorum: Result<QuorumDescription, Error>, before: i64, after: i64, findings: &mut Findings) {
    let quorum = match quorum {
        Err(error @ Error::Timeout { .. }) => {
            let advice = format!("Without one, no leaders are elected and no topics are created. {RESTORE_QUORUM}");
            return findings.add(Level::Error, "controller", format!("no active controller responds: {error}"), advice);
        }
        Err(_) if is_denied(&quorum) => {
            return findings.add(Level::Warning, "permissions", NEEDS_DESCRIBE, GRANT_DESCRIBE);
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

async fn log_dirs(admin: &Admin, brokers: &[i32], reports: &Reports, findings: &mut Findings) {
    let requests: Vec<_> = brokers.chunks(1).map(|broker| admin.describe_log_dirs(broker)).collect();
    for (broker, dirs) in join_all(requests).await.into_iter().flatten().flatten() {
        let dirs = match dirs {
            // The check of the controller names the missing permission.
            Err(_) if is_denied(&dirs) => continue,
            Err(error) => {
                findings.failed("log directories", &format!("broker {broker}: {error}"));
                continue;
            }
            Ok(dirs) => dirs,
        };
        paths::check(broker, dirs.iter().map(|dir| dir.path.as_str()), reports, findings);
        for dir in dirs {
            let location = format!("{} on broker {broker}", dir.path);
            if let Some(error) = dir.error {
                let advice = "Its partitions are offline. Check the disk, then restart the broker.";
                findings.add(Level::Error, "log directories", format!("{location}: {}", error.name()), advice);
            } else if let (Some(usable), Some(total)) = (dir.usable_bytes, dir.total_bytes) {
                let space = reports.space(broker, &dir.path);
                check_volume(findings, &location, usable.unsigned_abs(), total.unsigned_abs(), space);
            }
        }
    }
}

/// Reports throttles that have outlived their reassignment. A cluster that denies these requests gets no finding.
async fn throttles(admin: &Admin, topics: &[TopicDescription], findings: &mut Findings) {
    let left = Throttled::read(admin, topics).await.unwrap_or_default().temporary;
    if !left.is_empty() && admin.detached().list_reassignments().await.is_ok_and(|moving| moving.is_empty()) {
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
    let mut topics = Vec::new();
    let mut failed = Vec::new();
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

/// Only the controller knows them, so it is asked only if they could explain a short ISR.
async fn reassignments(admin: &Admin, topics: &[TopicDescription]) -> Vec<Reassignment> {
    let is_short = topics.iter().flat_map(|topic| &topic.partitions).any(|it| it.in_sync.len() < it.replicas.len());
    if is_short { admin.within(MOVES_TIMEOUT).list_reassignments().await.unwrap_or_default() } else { Vec::new() }
}

/// As in Kafka, a replica that a move is adding does not make its partition under-replicated.
fn partitions(topics: &[TopicDescription], moves: &[Reassignment], findings: &mut Findings) {
    let adding =
        moves.iter().map(|it| (TopicPartition::new(&*it.topic, it.partition), &it.adding)).collect::<BTreeMap<_, _>>();
    let mut count = 0;
    let mut leaderless = Vec::new();
    let mut under_replicated = Vec::new();
    for topic in topics {
        for partition in &topic.partitions {
            let name = TopicPartition::new(topic.name.as_str(), partition.partition);
            count += 1;
            let is_adding = |id| adding.get(&name).is_some_and(|ids| ids.contains(id));
            if partition.leader.is_none() {
                leaderless.push(name);
            } else if partition.replicas.iter().any(|id| !is_adding(id) && !partition.in_sync.contains(id)) {
                under_replicated.push(name);
            }
        }
    }
    if leaderless.is_empty() && under_replicated.is_empty() {
        let moving = match moves.len() {
            0 => String::new(),
            moves => format!(", apart from the new ones of {moves} being reassigned"),
        };
        findings.ok("partitions", format!("{count}, all with a leader and all replicas in sync{moving}"));
    }
    if !leaderless.is_empty() {
        let message = format!("{} without a leader: {}", leaderless.len(), abbreviate(leaderless));
        let advice = "They cannot be read or written. Start the brokers that hold their replicas, or check their disks. \
             If no in-sync replica can return, `milena cluster recover` shows which other one can lead, and what may be lost.";
        findings.add(Level::Error, "partitions", message, advice);
    }
    if !under_replicated.is_empty() {
        let message = format!("{} under-replicated: {}", under_replicated.len(), abbreviate(under_replicated));
        let advice = "A broker is down or too slow to stay in the ISR, or a replica is catching up. `milena cluster` shows the state of each broker.";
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
            // A broker leaves out the topics that the user may not describe.
            let message =
                format!("{name} does not exist yet, or this user may not see it; it is created when {purpose}");
            findings.ok("internal topics", message);
            continue;
        };
        let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0);
        let noun = if topic.partitions.len() == 1 { "partition" } else { "partitions" };
        let message = format!("{name}: {} {noun}, replication factor {replicas}", topic.partitions.len());
        if brokers > 1 && replicas < 2 {
            let advice = "With one replica, the loss of one broker stops groups or transactions. Add replicas with \
                          `milena cluster rebalance --replication-factor`.";
            findings.add(Level::Warning, "internal topics", message, advice);
        } else {
            findings.ok("internal topics", message);
        }
    }
}

#[cfg(test)]
mod tests;
