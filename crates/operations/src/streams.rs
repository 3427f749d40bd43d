//! The internal topics of Kafka Streams, which it names `APPLICATION_ID-NAME-changelog` and `APPLICATION_ID-NAME-repartition`.

const CHANGELOG: &str = "-changelog";
const REPARTITION: &str = "-repartition";

/// Whether the topic backs a state store.
pub fn is_changelog(topic: &str) -> bool {
    topic.ends_with(CHANGELOG)
}

/// Whether an application purges the topic's records once it has processed them.
pub fn is_repartition(topic: &str) -> bool {
    topic.ends_with(REPARTITION)
}

/// Whether the application with this group may have named the topic. One group id may begin with another.
pub fn belongs_to(topic: &str, group: &str) -> bool {
    let stem = topic.strip_suffix(CHANGELOG).or_else(|| topic.strip_suffix(REPARTITION));
    stem.and_then(|stem| stem.strip_prefix(group)?.strip_prefix('-')).is_some_and(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_internal_topic_has_a_name_between_its_group_and_its_suffix() {
        for (topic, group, expected) in [
            ("orders-audit-changelog", "orders", true),
            ("orders-audit-repartition", "orders", true),
            ("orders-audit-changelog", "orders-audit", false),
            ("orders-audit-changelog", "order", false),
            ("orders-audit", "orders", false),
        ] {
            assert_eq!(belongs_to(topic, group), expected, "{topic} of {group}");
        }
    }
}
