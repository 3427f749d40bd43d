//! The kinds of a mirror's notices. Brokers report them by name to commands of other releases, so **the names are frozen**.

/// Why something is not copied. A report lists the kinds in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoticeKind {
    /// A selected topic or its new partitions cannot be created.
    TopicFailed,
    /// A pattern matches no topic of the source.
    TopicMissing,
    /// A copy's configs cannot be read or set.
    ConfigFailed,
    /// A group's offsets cannot be read or committed.
    GroupFailed,
    /// A group's configs cannot be read or set.
    GroupConfigFailed,
    /// The ACLs cannot be read or stored.
    AclsFailed,
    /// The name of a selected topic is taken.
    TopicExists,
    /// The source copies a selected topic from this cluster.
    TopicLoop,
    /// A policy of the source has a rule for a topic, and no policy here has it.
    PolicyMissing,
    /// A group has members here.
    GroupActive,
    /// A group has read further here.
    GroupAhead,
    /// The login may not read a group's configs.
    GroupConfigHidden,
    /// A group's config was set here, and differs from the source's.
    GroupConfigKept,
    /// A value that Kafka rejects was replaced.
    ConfigAdjusted,
    /// A config would weaken a protected copy.
    ConfigProtected,
    /// This cluster has an ALLOW that the source lacks.
    AclLocal,
}

const NAMES: [(NoticeKind, &str); 16] = [
    (NoticeKind::TopicFailed, "topic-failed"),
    (NoticeKind::TopicMissing, "topic-missing"),
    (NoticeKind::ConfigFailed, "config-failed"),
    (NoticeKind::GroupFailed, "group-failed"),
    (NoticeKind::GroupConfigFailed, "group-config-failed"),
    (NoticeKind::AclsFailed, "acls-failed"),
    (NoticeKind::TopicExists, "topic-exists"),
    (NoticeKind::TopicLoop, "topic-loop"),
    (NoticeKind::PolicyMissing, "policy-missing"),
    (NoticeKind::GroupActive, "group-active"),
    (NoticeKind::GroupAhead, "group-ahead"),
    (NoticeKind::GroupConfigHidden, "group-config-hidden"),
    (NoticeKind::GroupConfigKept, "group-config-kept"),
    (NoticeKind::ConfigAdjusted, "config-adjusted"),
    (NoticeKind::ConfigProtected, "config-protected"),
    (NoticeKind::AclLocal, "acl-local"),
];

impl NoticeKind {
    /// The name in reports and in output.
    pub fn name(self) -> &'static str {
        NAMES[self as usize].1
    }

    /// `None` for a kind of a later release.
    pub fn parse(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(kind, _)| *kind)
    }

    /// Whether it stands for a topic of the source that has no complete copy. Commands decide by these notices, so a
    /// broker reports them all. Those of an earlier release end after the twentieth, with one that names no resource.
    pub fn is_uncopied_topic(self) -> bool {
        matches!(self, Self::TopicFailed | Self::TopicExists | Self::TopicLoop)
    }

    /// Whether a healthy mirror may have it, for example during a migration or a failback.
    pub fn is_expected(self) -> bool {
        use NoticeKind as K;
        matches!(
            self,
            K::TopicLoop
                | K::GroupActive
                | K::GroupAhead
                | K::GroupConfigHidden
                | K::GroupConfigKept
                | K::ConfigAdjusted
                | K::ConfigProtected
                | K::AclLocal
        )
    }

    /// Whether applications would find other state after a promotion than the source has.
    pub fn affects_promotion(self) -> bool {
        use NoticeKind as K;
        !matches!(
            self,
            K::TopicMissing | K::TopicExists | K::TopicLoop | K::GroupActive | K::GroupAhead | K::ConfigAdjusted
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_names_are_read_and_each_kind_has_its_own() {
        let released = "topic-failed topic-missing config-failed group-failed acls-failed topic-exists topic-loop \
                        group-active group-ahead config-adjusted config-protected";
        for name in released.split(' ').chain(NAMES.map(|(_, name)| name)) {
            assert_eq!(NoticeKind::parse(name).map(NoticeKind::name), Some(name));
        }
        assert_eq!(NoticeKind::parse("topic-exists"), Some(NoticeKind::TopicExists));
    }
}
