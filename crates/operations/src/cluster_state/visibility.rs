//! Whether a login sees all of a cluster's topics. Metadata silently leaves out those that it may not describe, but
//! DescribeLogDirs needs only a right on the cluster, and lists them all.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::admin::{AclFilter, AclResourceType, TopicDescription};
use milena_client::{Admin, Error, Target, check};
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeLogDirsRequest;

use super::{is_denied, may_describe_cluster, topics};
use crate::{abbreviate, brokers};

/// The remedy for [`HiddenTopics`].
pub const GRANT_TOPICS: &str = "An administrator can grant it with `milena acl add User:NAME describe --topic '*'`.";

/// How much of a cluster a list of its topics covers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Visibility {
    /// No topic is hidden. That includes a login without Describe on the cluster, which has a finding of its own.
    #[default]
    Complete,
    /// The brokers that respond have no hidden topic. These do not respond, and may have the only replica of one.
    Unconfirmed(BTreeSet<i32>),
    /// Some topics are hidden.
    Partial(HiddenTopics),
}

/// The topics that the login may not describe. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this login may not describe these topics: {}", abbreviate(.0))]
pub struct HiddenTopics(pub BTreeSet<String>);

/// The topics of which the brokers have replicas.
#[derive(Debug, Default)]
pub struct HostedTopics {
    names: BTreeSet<String>,
    silent: BTreeSet<i32>,
}

impl HostedTopics {
    /// Gives the `active` brokers `timeout` to respond. `absent` are the other registered ones.
    pub async fn read(admin: &Admin, timeout: Duration, active: &[i32], absent: &[i32]) -> Self {
        // Without an authorizer nothing is hidden, and the long responses are saved.
        let on_cluster = AclFilter { resource_type: AclResourceType::CLUSTER, ..AclFilter::default() };
        let acls = admin.within(timeout / 2).describe_acls(&on_cluster).await;
        if is_denied(&acls) || acls.is_err_and(|error| error.code() == Some(ErrorCode::SECURITY_DISABLED)) {
            return Self::default();
        }

        // A request that a slow disk holds up would block the caller's connection.
        let admin = &admin.detached().within(timeout);
        let mut hosted = Self { names: BTreeSet::new(), silent: absent.iter().copied().collect() };
        for (&broker, names) in active.iter().zip(join_all(active.iter().map(|&id| topics_of(admin, id))).await) {
            match names {
                Ok(names) => hosted.names.extend(names),
                Err(_) => _ = hosted.silent.insert(broker),
            }
        }
        hosted
    }

    /// Those of brokers that have all responded.
    pub(crate) fn new(names: BTreeSet<String>) -> Self {
        Self { names, silent: BTreeSet::new() }
    }

    /// Whether the `visible` topics are all of them.
    pub async fn compare(mut self, admin: &Admin, visible: &[TopicDescription]) -> Visibility {
        for topic in visible {
            self.names.remove(&topic.name);
        }

        let hidden = denied_among(admin, self.names).await;
        if !hidden.is_empty() {
            Visibility::Partial(HiddenTopics(hidden))
        } else if !self.silent.is_empty() {
            Visibility::Unconfirmed(self.silent)
        } else {
            Visibility::Complete
        }
    }
}

impl Visibility {
    /// For a report that does not list the topics itself. It asks nothing that the login would be denied.
    pub async fn read(admin: &Admin, timeout: Duration) -> Result<Self, Error> {
        if !may_describe_cluster(&admin.within(timeout), Target::Any).await? {
            return Ok(Self::Complete);
        }

        let active = Vec::from_iter(admin.client().cluster().await?.brokers().map(|broker| broker.id));
        let hosted = HostedTopics::read(admin, timeout, &active, &[]).await;
        let visible = if hosted.names.is_empty() { Vec::new() } else { topics(admin).await? };
        Ok(hosted.compare(admin, &visible).await)
    }

    /// For a step that is safe only if it knows every partition.
    pub fn check(&self) -> Result<(), HiddenTopics> {
        match self {
            Self::Partial(hidden) => Err(hidden.clone()),
            Self::Complete | Self::Unconfirmed(_) => Ok(()),
        }
    }

    /// A sentence for a report, unless it covers everything.
    pub fn warning(&self) -> Option<String> {
        match self {
            Self::Complete => None,
            Self::Partial(hidden) => Some(format!("{hidden}; their partitions are left out")),
            Self::Unconfirmed(silent) => Some(unconfirmed(silent)),
        }
    }
}

/// The sentence for [`Visibility::Unconfirmed`].
pub(crate) fn unconfirmed(silent: &BTreeSet<i32>) -> String {
    let silent = brokers(silent);
    format!(
        "no response from {silent}; if a topic has no replica elsewhere and this login may not describe it, it is left out"
    )
}

async fn topics_of(admin: &Admin, broker: i32) -> Result<BTreeSet<String>, Error> {
    let request = DescribeLogDirsRequest { topics: None, ..Default::default() };
    let read = admin.client().call(Target::Broker(broker), &request).once().read(|response| {
        check(response.error_code, None)?;
        let topics = response.results.iter().flat_map(|dir| &dir.topics).filter(|topic| !topic.partitions.is_empty());
        Ok(topics.map(|topic| topic.name.to_string()).collect::<BTreeSet<_>>())
    });
    read.await
}

/// A topic is also missing from a list if it has just been created or deleted. Without a response, all count as denied.
async fn denied_among(admin: &Admin, unlisted: BTreeSet<String>) -> BTreeSet<String> {
    if unlisted.is_empty() {
        return unlisted;
    }

    let Ok(outcomes) = admin.describe_topics(&Vec::from_iter(unlisted.iter().cloned())).await else { return unlisted };
    let is_denied = |error: &Error| error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    outcomes.into_iter().filter(|(_, it)| it.as_ref().is_err_and(is_denied)).map(|(name, _)| name).collect()
}
