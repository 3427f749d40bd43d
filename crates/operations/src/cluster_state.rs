//! A cluster's brokers, quorum and partitions as an admin client sees them.

mod visibility;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::admin::{
    AclOperation, BrokerDescription, ClusterDescription, ConfigEntry, ConfigResource, Endpoints, Outcomes,
    PartitionDescription, QuorumDescription, QuorumReplica, TopicDescription, TopicPartition,
};
use milena_client::{Admin, Error, Target};
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeClusterRequest;
use tokio::time::{Instant, sleep};

pub(crate) use self::visibility::unconfirmed;
pub use self::visibility::{GRANT_TOPICS, HiddenTopics, HostedTopics, Visibility};

/// A replica of the metadata log lags if it was last caught up longer ago. An idle one fetches every 500 ms.
const MAX_QUORUM_LAG_MS: i64 = 5000;
/// How long a voter may take to fetch again: the default of `controller.quorum.fetch.timeout.ms`.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const FETCH_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Limit on the search for hidden topics, which waits for each broker.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(4);
/// Topics in one DescribeConfigs request, which keeps the response small.
pub(crate) const MAX_TOPICS: usize = 500;

/// How to make a static quorum dynamic.
pub const UPGRADE_QUORUM: &str = "run `milena kafka-features --bootstrap-server … upgrade --feature kraft.version=1`";

/// What to do without an active controller.
pub const RESTORE_QUORUM: &str = "Check that a majority of the controllers is running, and that the brokers can reach \
    them. If that majority is gone for good, the last resort is `milena storage recover-quorum`, which may lose metadata.";

/// What a user cannot check when the cluster [denies](is_denied) DescribeQuorum.
pub const NEEDS_DESCRIBE: &str = "the quorum, the replicas and the disks cannot be checked without the Describe \
    permission on the cluster (CLUSTER_AUTHORIZATION_FAILED)";

/// The remedy for [`NEEDS_DESCRIBE`].
pub const GRANT_DESCRIBE: &str = "An administrator can grant it with `milena acl add User:NAME describe --cluster`.";

/// A node id that the cluster does not have.
#[derive(Debug, thiserror::Error)]
#[error("the cluster has no node {0}")]
pub struct UnknownNode(i32);

/// One view of a cluster.
pub struct ClusterState {
    /// The cluster id.
    pub id: String,
    /// The registered brokers. Kafka before 4.0 omits the fenced ones.
    pub brokers: Vec<BrokerDescription>,
    /// The topics that the login may describe, including the internal ones.
    pub topics: Vec<TopicDescription>,
    /// Whether those are all.
    pub visibility: Visibility,
    /// The controller quorum. Brokers respond without one.
    pub quorum: Result<QuorumDescription, Error>,
}

impl ClusterState {
    /// Describes the cluster.
    pub async fn read(admin: &Admin) -> Result<Self, Error> {
        Self::read_within(admin, Duration::MAX).await
    }

    /// As [`read`](Self::read), but leaves a third of `budget` if the quorum does not respond.
    pub async fn read_within(admin: &Admin, budget: Duration) -> Result<Self, Error> {
        let controller = admin.detached().within(budget / 3 * 2);
        Self::of(with_fenced(&admin.within(budget / 2)).await?, admin, &controller).await
    }

    /// Adds the topics and the quorum to a description. `controller` needs connections of its own.
    pub async fn of(cluster: ClusterDescription, admin: &Admin, controller: &Admin) -> Result<Self, Error> {
        let ClusterDescription { id, brokers, .. } = cluster;
        let ids = |fenced| Vec::from_iter(brokers.iter().filter(|it| it.fenced == fenced).map(|it| it.id));
        let [active, absent] = [false, true].map(ids);
        // A silent node makes both wait.
        let (quorum, hosted) = tokio::join!(
            watch_quorum(|| controller.describe_quorum()),
            Box::pin(HostedTopics::read(admin, VISIBILITY_TIMEOUT, &active, &absent))
        );
        let topics = topics(admin).await?;
        let visibility = hosted.compare(admin, &topics).await;
        Ok(Self { id, brokers, topics, visibility, quorum })
    }

    /// All partitions.
    pub fn partitions(&self) -> impl Iterator<Item = (TopicPartition, &PartitionDescription)> {
        partitions(&self.topics)
    }

    /// The ids of the unfenced brokers.
    pub fn active_brokers(&self) -> Vec<i32> {
        self.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.id).collect()
    }

    /// The voters, or none if the quorum does not respond.
    pub fn voters(&self) -> &[QuorumReplica] {
        self.quorum.as_ref().map_or(&[], |quorum| &quorum.voters)
    }

    /// The ids of the voters that are caught up. A fenced broker shows the failure of a combined node before its lag does.
    pub fn healthy_voters(&self) -> Vec<i32> {
        let Ok(quorum) = &self.quorum else { return Vec::new() };
        let is_fenced = |id| self.brokers.iter().any(|broker| broker.id == id && broker.fenced);
        let caught_up = quorum.voters.iter().filter(|voter| is_caught_up(quorum, voter));
        caught_up.map(|voter| voter.id).filter(|&id| id == quorum.leader || !is_fenced(id)).collect()
    }

    /// The number of healthy voters other than `node`.
    pub fn healthy_voters_without(&self, node: i32) -> usize {
        self.healthy_voters().into_iter().filter(|&id| id != node).count()
    }

    /// Rejects an id that no broker, voter or replica has.
    pub fn check_node(&self, node: i32) -> Result<(), UnknownNode> {
        let is_known = self.brokers.iter().any(|broker| broker.id == node)
            || self.voters().iter().any(|voter| voter.id == node)
            || self.partitions().any(|(_, partition)| partition.replicas.contains(&node));
        if is_known { Ok(()) } else { Err(UnknownNode(node)) }
    }
}

/// Whether the user has Describe on the cluster. Brokers log no denial for this request.
pub async fn may_describe_cluster(admin: &Admin, target: Target<'_>) -> Result<bool, Error> {
    let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
    let operations = admin.client().call(target, &request).once().read(|it| Ok(it.cluster_authorized_operations));
    Ok(operations.await? & (1 << AclOperation::DESCRIBE.0) != 0)
}

/// Describes the cluster, with its fenced brokers if it can report them.
pub async fn with_fenced(admin: &Admin) -> Result<ClusterDescription, Error> {
    match admin.describe_endpoints(Endpoints::WithFenced).await {
        Err(Error::Request(_)) => admin.describe_cluster().await,
        other => other,
    }
}

/// The unfenced brokers. One that has just died is still listed, so this waits until each responds or is fenced.
pub async fn running_brokers(admin: &Admin) -> Result<BTreeSet<i32>, Error> {
    let listed = admin.describe_cluster().await?.brokers;
    let requests: Vec<_> = listed.iter().map(|broker| admin.api_versions(broker.id)).collect();
    let mut running = BTreeSet::new();
    for (broker, response) in listed.iter().zip(join_all(requests).await) {
        running.extend(unless_fenced(response)?.map(|_| broker.id));
    }
    Ok(running)
}

/// `None` if the request was for a broker that is fenced or unregistered.
pub fn unless_fenced<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(error) if error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE) => Ok(None),
        other => other.map(Some),
    }
}

/// The partitions without a leader, in the topics that the client may describe.
pub async fn offline_partitions(admin: &Admin) -> Result<BTreeSet<TopicPartition>, Error> {
    let mut offline = BTreeSet::new();
    for topic in admin.client().all_topics().await?.topics() {
        let partitions = topic.partitions.iter().filter(|it| it.leader.is_none());
        offline.extend(partitions.map(|it| TopicPartition::new(&*topic.name, it.index)));
    }
    Ok(offline)
}

/// Describes the quorum, and clears `last_caught_up` of the voters that have stopped fetching. Each must fetch twice,
/// because the leader may still complete the last fetch of a voter that has died.
async fn watch_quorum<F: Future<Output = Result<QuorumDescription, Error>>>(
    mut describe: impl FnMut() -> F,
) -> Result<QuorumDescription, Error> {
    let mut quorum = describe().await?;
    let mut silent = Vec::new();
    for _ in 0..2 {
        let mut waiting = quorum.voters.clone();
        waiting.retain(|it| it.id != quorum.leader && is_caught_up(&quorum, it) && !silent.contains(&it.id));
        let started = Instant::now();
        while !waiting.is_empty() && started.elapsed() < FETCH_TIMEOUT {
            sleep(FETCH_POLL_INTERVAL).await;
            quorum = describe().await?;
            waiting.retain(|old| quorum.voters.iter().any(|new| new.id == old.id && new.last_fetch == old.last_fetch));
        }
        silent.extend(waiting.iter().map(|voter| voter.id));
    }
    quorum.voters.iter_mut().filter(|voter| silent.contains(&voter.id)).for_each(|voter| voter.last_caught_up = None);
    Ok(quorum)
}

/// Describes the topics that the login may see. [`Visibility`] tells whether those are all.
pub async fn topics(admin: &Admin) -> Result<Vec<TopicDescription>, Error> {
    topic_outcomes(admin).await?.into_iter().filter_map(|(_, topic)| unless_deleted(topic).transpose()).collect()
}

/// The description or the error of each topic.
pub async fn topic_outcomes(admin: &Admin) -> Result<Outcomes<String, TopicDescription>, Error> {
    let names: Vec<String> = admin.list_topics().await?.into_iter().map(|topic| topic.name).collect();
    if names.is_empty() { Ok(Vec::new()) } else { admin.describe_topics(&names).await }
}

/// The partitions of topics, with their names.
pub fn partitions(topics: &[TopicDescription]) -> impl Iterator<Item = (TopicPartition, &PartitionDescription)> {
    topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| (TopicPartition::new(&*topic.name, it.partition), it)))
}

/// `None` if the topic was deleted meanwhile.
pub fn unless_deleted<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(error) if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Ok(None),
        other => other.map(Some),
    }
}

/// For each topic, the first of its configs that `select` accepts.
pub async fn topic_configs<T>(
    admin: &Admin,
    topics: impl IntoIterator<Item = &TopicDescription>,
    select: impl Fn(ConfigEntry) -> Option<T>,
) -> Result<BTreeMap<String, T>, Error> {
    let (found, denial) = readable_configs(admin, topics, select).await?;
    denial.map_or(Ok(found), Err)
}

/// As [`topic_configs`], for the topics whose configs the login may read. Also returns the error of one of the others.
pub(crate) async fn readable_configs<T>(
    admin: &Admin,
    topics: impl IntoIterator<Item = &TopicDescription>,
    select: impl Fn(ConfigEntry) -> Option<T>,
) -> Result<(BTreeMap<String, T>, Option<Error>), Error> {
    let resources: Vec<_> = topics.into_iter().map(|topic| ConfigResource::topic(&topic.name)).collect();
    let mut found = BTreeMap::new();
    let mut denial = None;
    for chunk in resources.chunks(MAX_TOPICS) {
        for (resource, entries) in admin.describe_configs(chunk.to_vec(), false).await? {
            match unless_deleted(entries) {
                Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => denial = Some(error),
                entries => found.extend(entries?.into_iter().flatten().find_map(&select).map(|it| (resource.name, it))),
            }
        }
    }
    Ok((found, denial))
}

/// The `min.insync.replicas` of topics.
pub async fn min_isrs(
    admin: &Admin,
    topics: impl IntoIterator<Item = &TopicDescription>,
) -> Result<BTreeMap<String, usize>, Error> {
    topic_configs(admin, topics, min_isr).await
}

pub(crate) fn min_isr(entry: ConfigEntry) -> Option<usize> {
    entry.value.filter(|_| entry.name == "min.insync.replicas")?.parse().ok()
}

/// Whether a replica of the metadata log was caught up recently. The leader's own timestamp is its current time.
pub fn is_caught_up(quorum: &QuorumDescription, replica: &QuorumReplica) -> bool {
    let leader = quorum.voters.iter().chain(&quorum.observers).find(|it| it.id == quorum.leader);
    let times = leader.and_then(|leader| leader.last_caught_up).zip(replica.last_caught_up);
    replica.id == quorum.leader || times.is_some_and(|(now, then)| now.saturating_sub(then) <= MAX_QUORUM_LAG_MS)
}

/// Whether the quorum has no leader with a majority. Then no broker is fenced and no ISR shrinks, so the metadata does not
/// show failures. False if the cluster only declines to describe its quorum.
pub fn lacks_majority(quorum: &Result<QuorumDescription, Error>) -> bool {
    match quorum {
        Ok(quorum) => quorum.voters.iter().filter(|it| is_caught_up(quorum, it)).count() <= quorum.voters.len() / 2,
        Err(error) => error.is_retriable(),
    }
}

/// Whether a request has failed for lack of a permission on the cluster.
pub fn is_denied<T>(result: &Result<T, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

/// Whether the voters come from `controller.quorum.voters`, which has no directory ids.
pub fn is_static(quorum: &QuorumDescription) -> bool {
    quorum.voters.iter().any(|voter| voter.directory_id.is_zero())
}

/// The quorum's leader. `advertised`, the controller id in a broker's metadata, is in KRaft only a broker that forwards
/// requests. It is used for a cluster without DescribeQuorum.
pub fn active_controller(quorum: &Result<QuorumDescription, Error>, advertised: Option<i32>) -> Option<i32> {
    match quorum {
        Ok(quorum) => Some(quorum.leader),
        Err(Error::Timeout { .. }) => None,
        Err(_) if is_denied(quorum) => None,
        Err(_) => advertised,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::cluster;

    #[test]
    fn the_active_controller_is_the_leader_of_the_quorum() {
        let quorum = QuorumDescription {
            leader: 100,
            leader_epoch: 1,
            high_watermark: 0,
            voters: Vec::new(),
            observers: Vec::new(),
            endpoints: Default::default(),
        };
        let timeout = Error::Timeout { what: "DescribeQuorum".to_owned(), after: Duration::ZERO, last: None };
        assert_eq!(active_controller(&Ok(quorum), Some(2)), Some(100));
        assert_eq!(active_controller(&Err(timeout), Some(2)), None);
        assert_eq!(active_controller(&Err(ErrorCode::CLUSTER_AUTHORIZATION_FAILED.into()), Some(2)), None);
        assert_eq!(active_controller(&Err(ErrorCode::UNSUPPORTED_VERSION.into()), Some(2)), Some(2));
    }

    #[test]
    fn a_voter_that_lags_or_whose_broker_is_fenced_is_not_healthy() {
        let mut state = cluster(&[0, 5000, 5001, 0]);
        state.brokers[0].fenced = true;
        state.brokers[3].fenced = true;
        assert_eq!(state.healthy_voters(), [1, 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_voter_that_has_just_stopped_fetching_is_not_healthy() {
        let mut calls = 0;
        let quorum = watch_quorum(|| {
            calls += 1;
            // Voter 2 keeps fetching, 3 has died, and 4 has died with a fetch pending.
            std::future::ready(cluster(&[0, 400 - calls / 5, 400, 400 - calls.min(2)]).quorum)
        });
        assert_eq!(ClusterState { quorum: quorum.await, ..cluster(&[0]) }.healthy_voters(), [1, 2]);
    }
}
