//! Topic policies that the week's clients keep to. A refusal fails the feature or the event that meets it.

use milena_protocol::ErrorCode;

use super::Feature;
use crate::week::{Week, admin};

pub(super) const PROTECTION: &str = "milena.policy.keep.protect=true";
pub(super) const PROPERTIES: &[&str] = &[
    PROTECTION,
    // Their features delete them, delete their records, or change their cleanup policy.
    "milena.policy.keep.exclude=scratch-*,trimmed,table",
    "milena.policy.sizes.min.replication.factor=2",
    "milena.policy.sizes.max.partitions=10",
    "milena.policy.sizes.config.max.message.bytes=1048588..2000000",
    // Exactly one of these topics, so a partition that is counted twice shows.
    "milena.policy.scratch.topics=scratch-*",
    "milena.policy.scratch.max.total.partitions=2",
];

pub(super) struct Policies;

impl Feature for Policies {
    /// The policies are in force, after all restarts and elections.
    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        let topics = vec![admin::topic("scratch-c", 3, &[])];
        let (_, created) = week.admin(async |admin| admin.create_topics(topics, true).await).unwrap().remove(0);
        assert_eq!(created.unwrap_err().code(), Some(ErrorCode::POLICY_VIOLATION));
    }
}
