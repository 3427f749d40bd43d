//! The log lines about metadata changes that an operator looks for: topics and configs.

use std::collections::BTreeSet;

use milena_audit::is_sensitive;
use milena_config::mirror::{self, TopicMirror};
use milena_metadata::{ConfigResource, ConfigResourceType, Delta, Image};

/// Logs at INFO what differs between two images.
pub(super) fn log(old: &Image, new: &Image, delta: &Delta) {
    if tracing::enabled!(tracing::Level::INFO) {
        describe(old, new, delta).iter().for_each(|line| tracing::info!("{line}"));
    }
}

fn describe(old: &Image, new: &Image, delta: &Delta) -> Vec<String> {
    let deleted = delta.topics.deleted.values();
    let mut lines: Vec<_> = deleted.map(|topic| format!("Deleted topic {} with id {}", topic.name, topic.id)).collect();
    for topic in delta.topics.changed.keys().filter_map(|id| new.topics().get_by_id(*id)) {
        let (name, id, partitions) = (&topic.name, topic.id, topic.partitions.len());
        match old.topics().get_by_id(id).map(|old| old.partitions.len()) {
            None => {
                let factor = topic.partition(0).map_or(0, |partition| partition.replicas.len());
                lines.push(format!(
                    "Created topic {name} with id {id}: partitions={partitions} replication.factor={factor}"
                ));
            }
            Some(before) if before < partitions => {
                lines.push(format!("Added partitions to topic {name}: from {before} to {partitions}"));
            }
            Some(_) => {}
        }
    }
    let is_deleted = |it: &ConfigResource| it.kind == ConfigResourceType::TOPIC && new.topics().get(&it.name).is_none();
    let resources = delta.configs.iter().filter(|resource| !is_deleted(resource));
    for resource in resources {
        lines.extend(describe_config(old, new, resource));
        lines.extend(describe_mirror_state(old, new, resource));
    }
    lines
}

fn describe_mirror_state(old: &Image, new: &Image, resource: &ConfigResource) -> Option<String> {
    let [before, after] = [old, new].map(|image| Some(TopicMirror::of(image.configs().get(resource)?)?.state.name()));
    (before != after).then(|| format!("Changed mirror state of topic {}: {}", resource.name, after.unwrap_or("none")))
}

fn describe_config(old: &Image, new: &Image, resource: &ConfigResource) -> Option<String> {
    let maps = [old, new].into_iter().filter_map(|image| image.configs().get(resource));
    let names = maps.flat_map(|map| map.keys()).filter(|name| !mirror::is_key(name)).collect::<BTreeSet<_>>();
    let changes = names.into_iter().filter_map(|name| match new.configs().value(resource, name) {
        value if value == old.configs().value(resource, name) => None,
        None => Some(format!("{name} removed")),
        Some(_) if is_sensitive(resource.kind, name) => Some(format!("{name}=[hidden]")),
        Some(value) => Some(format!("{name}={value}")),
    });
    let changes: Vec<String> = changes.collect();
    let kind = resource.kind.name().to_lowercase();
    let name = if resource.name.is_empty() { "<default>" } else { &resource.name };
    (!changes.is_empty()).then(|| format!("Changed config of {kind} {name}: {}", changes.join(", ")))
}

#[cfg(test)]
mod tests {
    use milena_protocol::MetadataRecord;
    use milena_protocol::messages::{ConfigRecord, RemoveTopicRecord};

    use super::*;
    use milena_replica::testing::image::{id, image, topic};

    fn config(kind: ConfigResourceType, resource: &str, name: &str, value: Option<&str>) -> MetadataRecord<'static> {
        let (resource_name, name) = (resource.to_owned().into(), name.to_owned().into());
        ConfigRecord { resource_type: kind.0, resource_name, name, value: value.map(|it| it.to_owned().into()) }.into()
    }

    fn apply(image: &mut Image, records: &[MetadataRecord<'_>]) -> Vec<String> {
        let (new, delta) = image.apply(records).unwrap();
        describe(&std::mem::replace(image, new), image, &delta)
    }

    #[test]
    fn a_topic_is_logged_through_its_life() {
        let (mut image, id) = (image([]), id(1));
        let records = topic("t", 1, &[&[1], &[1]]);
        assert_eq!(
            apply(&mut image, &records[..2]),
            [format!("Created topic t with id {id}: partitions=1 replication.factor=1")]
        );
        assert_eq!(apply(&mut image, &records[2..]), ["Added partitions to topic t: from 1 to 2"]);
        let set = |name, value| config(ConfigResourceType::TOPIC, "t", name, value);
        let first = [set("retention.ms", Some("5")), set("segment.ms", Some("7"))];
        assert_eq!(apply(&mut image, &first), ["Changed config of topic t: retention.ms=5, segment.ms=7"]);
        assert_eq!(apply(&mut image, &[set("segment.ms", None)]), ["Changed config of topic t: segment.ms removed"]);
        assert_eq!(
            apply(&mut image, &[RemoveTopicRecord { topic_id: id }.into()]),
            [format!("Deleted topic t with id {id}")]
        );
    }

    #[test]
    fn of_the_keys_of_mirrors_only_a_topics_state_is_logged() {
        let mut image = image([]);
        apply(&mut image, &topic("t", 1, &[&[1]]));
        let records = [
            config(ConfigResourceType::BROKER, "", "milena.mirror.old.client.sasl.jaas.config", Some("secret")),
            config(ConfigResourceType::TOPIC, "t", "milena.mirror", Some("frozen")),
        ];
        assert_eq!(apply(&mut image, &records), ["Changed mirror state of topic t: frozen"]);
    }

    #[test]
    fn secrets_are_masked() {
        for name in ["ssl.key.password", "listener.name.a.plain.sasl.jaas.config", "my.plugin.token"] {
            let lines = apply(&mut image([]), &[config(ConfigResourceType::BROKER, "", name, Some("secret"))]);
            assert_eq!(lines, [format!("Changed config of broker <default>: {name}=[hidden]")]);
        }
    }
}
