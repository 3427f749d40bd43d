//! The internal topics of Kafka Streams, which it names `APPLICATION_ID-NAME-changelog` and `APPLICATION_ID-NAME-repartition`.

/// Whether the topic backs a state store.
pub(super) fn is_changelog(topic: &str) -> bool {
    topic.ends_with("-changelog")
}

/// Whether the application with this group purges the topic's records once it has processed them.
pub(super) fn is_repartition_of(topic: &str, group: &str) -> bool {
    topic.strip_prefix(group).is_some_and(|rest| rest.starts_with('-') && rest.ends_with("-repartition"))
}
