//! Administration of a cluster: topics, configurations, groups, transactions, log directories, users, ACLs and quotas.
//!
//! [`Admin`] routes each request to the right node: the controller, a partition leader or a group coordinator. It
//! retries retriable errors for up to `default.api.timeout.ms`. An operation on several items returns one result per
//! item, so one error does not hide the other results.
//!
//! ```no_run
//! use milena_client::Client;
//! use milena_client::admin::NewTopic;
//!
//! # async fn example() -> Result<(), milena_client::Error> {
//! let client = Client::builder().bootstrap_servers("localhost:9092").build()?;
//! let admin = client.admin();
//! let topic = NewTopic { partitions: Some(3), ..NewTopic::named("orders") };
//! for (name, created) in admin.create_topics(vec![topic], false).await? {
//!     println!("{name}: {} partitions", created?.partitions);
//! }
//! # Ok(())
//! # }
//! ```

mod acls;
mod cluster;
mod configs;
mod features;
mod groups;
mod leaders;
mod log_dirs;
mod offsets;
mod quorum;
mod quotas;
mod reassignments;
mod records;
mod share_groups;
mod streams_groups;
mod tokens;
mod topics;
mod transactions;
mod users;

pub use acls::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
pub use cluster::{ApiRange, BrokerDescription, ClusterDescription, Endpoints};
pub use configs::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ConfigSynonym, ConfigType, ResourceType};
pub use features::{Feature, FeatureUpdate, Features, UpgradeType};
pub use groups::{GroupDescription, GroupListing, GroupMember, MemberName};
pub use log_dirs::{LogDir, ReplicaInfo, ReplicaMove};
pub use offsets::CommittedOffset;
pub(crate) use offsets::fetched_offsets;
pub use quorum::{QuorumDescription, QuorumReplica, VoterEndpoint};
pub use quotas::{QuotaEntity, Quotas};
pub use reassignments::{ElectionType, Reassignment};
pub use records::{ListedOffset, OffsetSpec};
pub use share_groups::ShareOffset;
pub use streams_groups::{StreamsGroupDescription, StreamsMember, Subtopology, TaskAssignment, TaskId};
pub use tokens::DelegationToken;
pub use topics::{CreatedTopic, NewPartitions, NewTopic, PartitionDescription, TopicDescription, TopicListing};
pub use transactions::{ProducerState, TransactionDescription, TransactionFilter, TransactionListing};
pub use users::{ScramCredentialInfo, ScramMechanism};

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep};

use crate::client::Client;
use crate::error::Error;
pub use crate::topic_partition::TopicPartition;

/// One result per requested item.
pub type Outcomes<K, T> = Vec<(K, Result<T, Error>)>;

/// Administers a cluster over the connections of a [`Client`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

impl Client {
    /// Returns an admin client that shares this client's connections.
    pub fn admin(&self) -> Admin {
        Admin { client: self.clone() }
    }
}

impl Admin {
    /// The underlying client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// For Milena's own crates: the wall clock of the client's [`Environment`](crate::Environment).
    #[doc(hidden)]
    pub fn now_ms(&self) -> i64 {
        self.client.environment().now_ms()
    }

    /// For Milena's own crates: the network of the client's [`Environment`](crate::Environment), unless it is TCP.
    #[doc(hidden)]
    pub fn connector(&self) -> Option<&dyn milena_rpc::Connector> {
        self.client.environment().connector.as_deref()
    }

    /// The ids of the live brokers, sorted.
    async fn brokers(&self) -> Result<Vec<i32>, Error> {
        let cluster = self.with_retries("Metadata", || self.client.cluster()).await?;
        let mut brokers: Vec<i32> = cluster.brokers().map(|broker| broker.id).filter(|id| !self.skips(*id)).collect();
        brokers.sort_unstable();
        Ok(brokers)
    }

    /// Lists something on every broker. Starts over when a broker leaves the cluster, because the others take over its work.
    async fn call_all_brokers<T, F>(&self, list: impl Fn(i32) -> F) -> Result<Vec<T>, Error>
    where
        F: Future<Output = Result<Vec<T>, Error>>,
    {
        let deadline = Instant::now() + self.client.api_timeout();
        let mut failures = 0;
        loop {
            let lists: Vec<F> = self.brokers().await?.into_iter().map(&list).collect();
            let listed = try_join_all(lists).await;
            failures += 1;
            let wait = self.client.retry_delay(failures);
            match listed {
                Err(error)
                    if error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE) && Instant::now() + wait < deadline =>
                {
                    sleep(wait).await
                }
                listed => return Ok(listed?.into_iter().flatten().collect()),
            }
        }
    }

    /// Retries `attempt` until it succeeds, fails with a non-retriable error or times out.
    async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        operation: &str,
        attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        self.client.with_retries(operation, self.client.api_timeout(), attempt).await
    }
}

/// Groups partitions by topic, as most requests require.
pub(crate) fn by_topic<'p, V>(
    partitions: impl IntoIterator<Item = (&'p TopicPartition, V)>,
) -> BTreeMap<&'p str, Vec<(i32, V)>> {
    let mut topics = BTreeMap::<&str, Vec<(i32, V)>>::new();
    for (partition, value) in partitions {
        topics.entry(&partition.topic).or_default().push((partition.partition, value));
    }
    topics
}
