//! Whether a login sees all of a cluster's topics. Metadata silently leaves out those that it may not describe, but
//! DescribeLogDirs needs only a right on the cluster, and lists them all.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use milena_client::admin::{AclFilter, AclResourceType, TopicDescription};
use milena_client::{Admin, Error, Target, check};
use milena_ordered::CollectOrdered;
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeLogDirsRequest;

use super::is_denied;
use crate::{abbreviate, recovery};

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

impl Visibility {
    /// Compares the `visible` topics with the replicas of the `active` brokers. `absent` are the other registered ones.
    pub async fn read(admin: &Admin, active: &[i32], absent: &[i32], visible: &[TopicDescription]) -> Self {
        // Without an authorizer nothing is hidden, and the long responses are saved.
        let on_cluster = AclFilter { resource_type: AclResourceType::CLUSTER, ..AclFilter::default() };
        let acls = admin.describe_acls(&on_cluster).await;
        if is_denied(&acls) || acls.is_err_and(|error| error.code() == Some(ErrorCode::SECURITY_DISABLED)) {
            return Self::Complete;
        }

        let mut silent = absent.iter().copied().collect_set();
        let mut unlisted = BTreeSet::new();
        for (&broker, hosted) in active.iter().zip(join_all(active.iter().map(|&id| hosted_topics(admin, id))).await) {
            match hosted {
                Ok(names) => unlisted.extend(names),
                Err(_) => _ = silent.insert(broker),
            }
        }
        for topic in visible {
            unlisted.remove(&topic.name);
        }

        let hidden = denied_among(admin, unlisted).await;
        if !hidden.is_empty() {
            Self::Partial(HiddenTopics(hidden))
        } else if !silent.is_empty() {
            Self::Unconfirmed(silent)
        } else {
            Self::Complete
        }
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
            Self::Unconfirmed(silent) => Some(format!(
                "no response from {}; if a topic has no replica elsewhere and this login may not describe it, it is left out",
                recovery::brokers(silent)
            )),
        }
    }
}

async fn hosted_topics(admin: &Admin, broker: i32) -> Result<BTreeSet<String>, Error> {
    let request = DescribeLogDirsRequest { topics: None };
    let read = admin.client().call(Target::Broker(broker), &request).once().read(|response| {
        check(response.error_code, None)?;
        let topics = response.results.iter().flat_map(|dir| &dir.topics).filter(|topic| !topic.partitions.is_empty());
        Ok(topics.map(|topic| topic.name.to_string()).collect_set())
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
    outcomes.into_iter().filter(|(_, it)| it.as_ref().is_err_and(is_denied)).map(|(name, _)| name).collect_set()
}
