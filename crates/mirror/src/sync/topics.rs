//! Creates the source's new topics and partitions.

use std::sync::Arc;

use milena_config::Overrides;
use milena_config::mirror::{Mirror, NameFilter, State, TopicMirror};
use milena_config::topic::tombstone_grace_ms;
use milena_metadata::{ApiError, SCHEMAS_TOPIC, is_internal};
use milena_peers::controller_channel::CREATE_TIMEOUT_MS;
use milena_peers::schemas_topic;
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use milena_protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, MirroredTopic,
};
use milena_protocol::messages::{CreatePartitionsResponse, CreateTopicsResponse};

use super::configs;
use super::local::Target;
use super::notices::{Kind, Notices};
use super::source::{Cluster, Source, SourceTopic};
use super::view::View;

const CREATE_TOPICS_VERSION: i16 = 7;
const CREATE_PARTITIONS_VERSION: i16 = 3;
/// Limit on the partitions and configs of one request: half the records that a controller writes at once.
const MAX_RECORDS: usize = 5_000;
/// It describes the remote segments of its own cluster, but is not marked as internal.
const REMOTE_LOG_TOPIC: &str = "__remote_log_metadata";

/// Returns a selected topic that is still missing.
pub(super) async fn copy(
    mirror: &Mirror,
    source: &Source<'_>,
    cluster: &Cluster,
    target: &Target<'_>,
    notices: &Notices,
) -> Option<Arc<str>> {
    notices.clear(&[Kind::TopicExists, Kind::TopicLoop, Kind::TopicMissing, Kind::TopicFailed]);
    let metadata = &target.context.host.metadata;
    let exists = |name: &str| metadata.image().topics().get(name).is_some();
    let names = new_topics(mirror, cluster, &target.view(), exists, notices);
    let mut expected = Vec::new();
    let mut batch = Batch::default();
    for (name, described) in configs::describe(source, &names).await {
        if described.as_ref().is_ok_and(|configs| is_copy_of(configs, &metadata.node.cluster_id)) {
            notices.add(Kind::TopicLoop, &name, "the source mirrors it from this cluster");
            continue;
        }
        let original = &cluster.topics[&name];
        match configs::wanted(mirror, &name, described) {
            _ if original.leaders.is_empty() => notices.add(Kind::TopicFailed, &name, "the source lists no partitions"),
            Err(error) => notices.add(Kind::TopicFailed, &name, error),
            Ok(mut configs) => {
                if let Some(key) = configs.omitted(tombstone_grace_ms(&metadata.config(), &Overrides::new())) {
                    configs.values.remove(key);
                }
                let topic = creatable(target, mirror, &name, original, configs.values);
                if batch.records + records(&topic) > MAX_RECORDS {
                    std::mem::take(&mut batch).create(target, notices).await;
                }
                batch.push(topic, mirror, original);
            }
        }
        expected.push(name);
    }
    batch.create(target, notices).await;
    for topic in target.view().values().filter(|it| it.state.is_mirrored() && it.halted.len() < it.leaders.len()) {
        let count = cluster.original(topic).map_or(0, |original| original.leaders.len());
        for count in steps(topic.leaders.len(), count) {
            if let Err(error) = add_partitions(target, &topic.name, count).await {
                notices.add(
                    Kind::TopicFailed,
                    &topic.name,
                    format_args!("its new partitions are not created: {error}"),
                );
                break;
            }
        }
    }
    let view = target.view();
    expected.into_iter().find(|name| !view.contains_key(name))
}

/// The selected topics whose names are free here.
fn new_topics(
    mirror: &Mirror,
    cluster: &Cluster,
    view: &View,
    exists: impl Fn(&str) -> bool,
    notices: &Notices,
) -> Vec<Arc<str>> {
    for pattern in
        mirror.topics.included.iter().filter(|it| !mirror.is_promoted && !cluster.topics.contains_key(it.as_str()))
    {
        let filter = NameFilter { included: vec![pattern.clone()], excluded: Vec::new() };
        if !cluster.topics.keys().chain(view.keys()).any(|name| filter.matches(name)) {
            notices.add(Kind::TopicMissing, pattern, "the source has no such topic, or the login may not read it");
        }
    }
    let mut names = Vec::new();
    for (name, topic) in &cluster.topics {
        let is_mirrored = view.get(name).is_some_and(|it| it.state.is_mirrored());
        if is_mirrored
            || topic.is_internal
            || is_internal(name)
            || name.as_ref() == REMOTE_LOG_TOPIC
            || !mirror.selects_topic(name)
        {
            continue;
        }
        if exists(name) {
            notices.add(
                Kind::TopicExists,
                name,
                "it exists here; exclude it, or rejoin it if the source has the original",
            );
        } else {
            names.push(Arc::clone(name));
        }
    }
    names
}

fn is_copy_of(configs: &Overrides, cluster_id: &str) -> bool {
    let mirror = TopicMirror::of(configs).filter(|it| it.state.is_mirrored() || it.state == State::Promoting);
    mirror.and_then(|it| it.origin).is_some_and(|origin| origin.cluster_id == cluster_id)
}

/// The partition counts of the requests that grow a topic.
fn steps(from: usize, to: usize) -> impl Iterator<Item = usize> {
    (from..to).step_by(MAX_RECORDS).map(move |count| to.min(count + MAX_RECORDS))
}

fn creatable(
    target: &Target<'_>,
    mirror: &Mirror,
    name: &str,
    original: &SourceTopic,
    mut configs: Overrides,
) -> CreatableTopic<'static> {
    let mut replication_factor = -1;
    if name == SCHEMAS_TOPIC {
        let own = schemas_topic::creatable(&target.context.host.metadata);
        replication_factor = own.replication_factor;
        for config in own.configs {
            configs.entry(config.name.into()).or_insert(config.value.unwrap_or_default().into());
        }
    }
    if mirror.config_owner(name, "retention.bytes").is_some() {
        configs.entry("retention.bytes".to_owned()).or_insert_with(|| "-1".to_owned());
    }
    let configs =
        configs.into_iter().map(|(key, value)| CreatableTopicConfig { name: key.into(), value: Some(value.into()) });
    CreatableTopic {
        name: name.to_owned().into(),
        num_partitions: original.leaders.len().min(MAX_RECORDS) as i32,
        replication_factor,
        assignments: Vec::new(),
        configs: configs.collect(),
    }
}

fn records(topic: &CreatableTopic<'_>) -> usize {
    topic.num_partitions as usize + topic.configs.len()
}

#[derive(Default)]
struct Batch {
    request: CreateTopicsRequest<'static>,
    records: usize,
}

impl Batch {
    fn push(&mut self, topic: CreatableTopic<'static>, mirror: &Mirror, original: &SourceTopic) {
        self.records += records(&topic);
        self.request.mirrored.push(MirroredTopic {
            name: topic.name.clone(),
            mirror: mirror.name.clone().into(),
            source_topic_id: original.id,
            source_epoch: original.leaders.iter().map(|(_, epoch)| *epoch).fold(-1, i32::max),
        });
        self.request.topics.push(topic);
    }

    async fn create(self, target: &Target<'_>, notices: &Notices) {
        let names = Vec::from_iter(self.request.topics.iter().map(|topic| topic.name.clone()));
        if names.is_empty() {
            return;
        }
        let fail = |name: &str, error: ApiError| {
            notices.add(Kind::TopicFailed, name, format_args!("it is not created: {error}"))
        };
        let response = target.context.host.channel.call(CREATE_TOPICS_VERSION, self.request).await;
        let response: CreateTopicsResponse<'_> =
            match response.as_ref().map_err(|code| *code).and_then(|it| it.decode()) {
                Ok(response) => response,
                Err(code) => {
                    for name in &names {
                        fail(name, ApiError::described(code));
                    }
                    return;
                }
            };
        let mut created = None;
        for topic in &response.topics {
            match outcome(topic.error_code, topic.error_message.as_deref()) {
                Ok(()) if response.is_mirrored => created = Some(topic.topic_id),
                Ok(()) => {
                    fail(&topic.name, ApiError::new(ErrorCode::UNSUPPORTED_VERSION, "the controller has no mirroring"))
                }
                Err(error) => fail(&topic.name, error),
            }
        }
        target.await_image(|image| created.is_none_or(|id| image.topics().get_by_id(id).is_some())).await;
    }
}

async fn add_partitions(target: &Target<'_>, name: &str, count: usize) -> Result<(), ApiError> {
    let topics = vec![CreatePartitionsTopic { name: name.into(), count: count as i32, assignments: None }];
    let request =
        CreatePartitionsRequest { topics, timeout_ms: CREATE_TIMEOUT_MS, is_mirrored: true, ..Default::default() };
    let response =
        target.context.host.channel.call(CREATE_PARTITIONS_VERSION, request).await.map_err(ApiError::described)?;
    let response: CreatePartitionsResponse<'_> = response.decode().map_err(ApiError::described)?;
    response.results.iter().try_for_each(|it| outcome(it.error_code, it.error_message.as_deref()))?;
    target.await_image(|image| image.topics().get(name).is_none_or(|topic| topic.partitions.len() >= count)).await;
    Ok(())
}

fn outcome(code: i16, message: Option<&str>) -> Result<(), ApiError> {
    if code == 0 { Ok(()) } else { Err(ApiError::new(ErrorCode(code), message.unwrap_or_default().to_owned())) }
}

#[cfg(test)]
mod tests {
    use milena_config::mirror::TOPIC_KEY;
    use milena_protocol::Uuid;

    use super::*;
    use crate::sync::view::LocalTopic;

    #[test]
    fn only_selected_topics_with_free_names_are_new() {
        let mut cluster = Cluster::default();
        for name in ["new", "copied", "taken", "excluded", "promoted", "vendor", "__consumer_offsets", REMOTE_LOG_TOPIC]
        {
            let topic = SourceTopic { id: Uuid::ZERO, is_internal: name == "vendor", leaders: vec![(1, 0)] };
            cluster.topics.insert(name.into(), topic);
        }
        let mut mirror = Mirror::default();
        mirror.set("topics", "*\n__*\nnew\ndenied*").unwrap();
        mirror.set("topics.exclude", "ex*").unwrap();
        mirror.set("promoted.topic.promoted", "true").unwrap();
        let view = [("copied".into(), LocalTopic::for_test("copied", State::Copying, 1))].into();
        let notices = Notices::default();
        let names = new_topics(&mirror, &cluster, &view, |name| ["copied", "taken"].contains(&name), &notices);
        assert_eq!(names, ["new".into()]);
        let report: Vec<_> = notices.report().iter().map(|it| format!("{} {}", it.kind.name(), it.resource)).collect();
        assert_eq!(report, ["topic-missing denied*", "topic-exists taken"]);
    }

    #[test]
    fn a_chain_and_a_promoted_copy_are_no_loop() {
        let cases = [
            ("following", "here", true),
            ("promoting", "here", true),
            ("promoted", "here", false),
            ("following", "c", false),
        ];
        for (state, cluster, expected) in cases {
            let configs = [(TOPIC_KEY.into(), format!("{state} mirror=m foreign=0..9 cluster={cluster}"))].into();
            assert_eq!(is_copy_of(&configs, "here"), expected, "{state}, {cluster}");
        }
    }

    #[test]
    fn a_large_topic_grows_in_steps() {
        for (from, to, expected) in
            [(3, 3, &[][..]), (3, 2, &[]), (3, 4, &[4]), (5_000, 15_001, &[10_000, 15_000, 15_001])]
        {
            assert_eq!(steps(from, to).collect::<Vec<_>>(), expected);
        }
    }
}
