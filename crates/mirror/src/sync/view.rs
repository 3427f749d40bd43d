//! The mirror's topics in one image of the local metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_config::mirror::{Mirror, Origin, State, TOPIC_KEY, TopicMirror, halts, key};
use milena_metadata::{ConfigMap, ConfigResource, ConfigResourceType, Image};
use milena_protocol::Uuid;
use milena_protocol::messages::incremental_alter_configs_request::TopicChange;
use milena_types::{BrokerId, LeaderEpoch};

pub(super) type ByTopic<T> = BTreeMap<Arc<str>, T>;
pub(super) type View = ByTopic<LocalTopic>;

pub(super) struct LocalTopic {
    pub name: Arc<str>,
    pub id: Uuid,
    pub state: State,
    pub origin: Origin,
    pub configs: Arc<ConfigMap>,
    pub halted: BTreeSet<i32>,
    /// By partition.
    pub leaders: Vec<(Option<BrokerId>, LeaderEpoch)>,
}

impl LocalTopic {
    /// An empty change, which fails if the topic's state is no longer this one.
    pub(super) fn change(&self) -> TopicChange<'static> {
        let expected = self.configs.get(TOPIC_KEY).map(|value| value.clone().into());
        TopicChange { name: self.name.to_string().into(), topic_id: self.id, expected, ..Default::default() }
    }

    pub(super) fn change_to(&self, state: State) -> TopicChange<'static> {
        TopicChange { state: Some(state.name().into()), ..self.change() }
    }

    #[cfg(test)]
    pub(super) fn for_test(name: &str, state: State, partitions: usize) -> Self {
        Self {
            name: name.into(),
            id: Uuid::ONE,
            state,
            origin: TopicMirror::parse("copying mirror=m foreign=0..100 cluster=source").origin.unwrap(),
            configs: Arc::default(),
            halted: BTreeSet::new(),
            leaders: vec![(Some(BrokerId(1)), LeaderEpoch(100)); partitions],
        }
    }
}

/// A promoted topic keeps its origin, also when a later mirror of another cluster takes the name.
pub(super) fn of(image: &Image, mirror: &str) -> View {
    let cluster_id = image.configs().value(&ConfigResource::default_broker(), &Mirror::key(mirror, key::CLUSTER_ID));
    let configured = image.configs().iter().filter(|(resource, _)| resource.kind == ConfigResourceType::TOPIC);
    let topics = configured.filter_map(|(resource, configs)| {
        let TopicMirror { state, origin } = TopicMirror::of(configs)?;
        let origin = origin.filter(|it| it.mirror == mirror && Some(&*it.cluster_id) == cluster_id)?;
        let topic = image.topics().get(&resource.name)?;
        Some(LocalTopic {
            name: Arc::clone(&topic.name),
            id: topic.id,
            state,
            origin,
            configs: Arc::clone(configs),
            halted: halts(configs).map(|(index, _)| index).collect(),
            leaders: topic.partitions.iter().map(|it| (it.leader, it.leader_epoch)).collect(),
        })
    });
    topics.map(|topic| (Arc::clone(&topic.name), topic)).collect()
}
