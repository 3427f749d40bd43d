//! Mirrors. The mirror `m` copies the topic `a` from the cluster `source`.

mod acls;
mod configs;
mod settings;
mod topics;

use milena_config::Overrides;
use milena_config::mirror::{self, Mirror};
use milena_protocol::messages::create_topics_request::MirroredTopic;
use milena_protocol::messages::incremental_alter_configs_request::{
    CopiedConfig, MirrorChange, MirrorSetting, TopicChange,
};

use super::*;
use crate::error::ApiError;

const OK: ErrorCode = ErrorCode::NONE;
const STALE: ErrorCode = ErrorCode::INVALID_UPDATE_VERSION;
const REFUSED: ErrorCode = ErrorCode::POLICY_VIOLATION;

fn with_settings<'a>(settings: &[(&'a str, &'a str)]) -> MirrorChange<'a> {
    let settings = settings.iter().map(|&(name, value)| MirrorSetting { name: name.into(), value: Some(value.into()) });
    MirrorChange { name: "m".into(), settings: settings.collect(), ..Default::default() }
}

fn creation<'a>(name: &'a str, more: &[(&'a str, &'a str)]) -> MirrorChange<'a> {
    let settings = [&[("bootstrap.servers", "old.test:9092"), ("source.cluster.id", "source")], more].concat();
    MirrorChange { name: name.into(), is_new: true, ..with_settings(&settings) }
}

fn deletion() -> MirrorChange<'static> {
    MirrorChange { is_deleted: true, ..with_settings(&[]) }
}

fn request(change: MirrorChange<'_>) -> IncrementalAlterConfigsRequest<'_> {
    IncrementalAlterConfigsRequest { mirror: Some(change), ..Default::default() }
}

impl Cluster {
    /// One broker, and the mirror without topics.
    fn with_mirror() -> Self {
        let mut cluster = Self::new();
        cluster.join(&cluster.registration(1));
        assert_eq!(cluster.change(creation("m", &[])).code, OK);
        cluster
    }

    /// Also checks that a failed change writes nothing, and that a successful one reports its offset.
    fn change(&mut self, change: MirrorChange<'_>) -> ApiError {
        self.written.clear();
        let response: IncrementalAlterConfigsResponse<'_> = self.call(&request(change));
        let result = response.mirror.expect("the change is echoed");
        if !self.written.is_empty() {
            assert_eq!((result.error_code, result.metadata_end_offset), (0, self.committed.high_watermark.0));
        }
        ApiError { code: ErrorCode(result.error_code), message: result.error_message }
    }

    fn change_topic(&mut self, change: TopicChange<'_>) -> ApiError {
        self.change(MirrorChange { topics: vec![change], ..with_settings(&[]) })
    }

    /// A change of the topic that expects its current state, and keeps it.
    fn unchanged(&self) -> TopicChange<'static> {
        let expected = self.topic_configs().remove(mirror::TOPIC_KEY).map(Into::into);
        TopicChange { name: "a".into(), topic_id: self.topic_id(), expected, ..Default::default() }
    }

    fn to(&self, state: &'static str) -> TopicChange<'static> {
        TopicChange { state: Some(state.into()), ..self.unchanged() }
    }

    fn go_through(&mut self, states: &[&'static str]) {
        for state in states {
            assert_eq!(self.change_topic(self.to(state)), ApiError::code(OK), "{state}");
        }
    }

    /// The source's highest leader epoch is 7.
    fn create_copy(&mut self, num_partitions: i32) -> ErrorCode {
        let topic = CreatableTopic { name: "a".into(), num_partitions, replication_factor: 1, ..Default::default() };
        let mirrored = MirroredTopic { name: "a".into(), mirror: "m".into(), source_epoch: 7, ..Default::default() };
        let request = CreateTopicsRequest { topics: vec![topic], mirrored: vec![mirrored], ..Default::default() };
        let response: CreateTopicsResponse<'_> = self.call(&request);
        assert!(response.is_mirrored);
        ErrorCode(response.topics[0].error_code)
    }

    fn topic_configs(&self) -> Overrides {
        self.committed.image.configs().topic("a").map(|it| Overrides::clone(it)).unwrap_or_default()
    }

    fn cluster_configs(&self) -> Overrides {
        self.committed.image.configs().cluster().cloned().unwrap_or_default()
    }

    fn mirror(&self) -> Mirror {
        Mirror::all(&self.cluster_configs()).remove("m").unwrap()
    }
}

#[test]
fn a_broker_without_mirrors_and_a_read_only_topic_exclude_each_other() {
    let mut cluster = Cluster::with_mirror();
    assert_eq!(cluster.create_copy(1), OK);
    for state in ["following", "promoting", "promoted", "frozen", ""] {
        if state != "frozen" {
            assert_eq!(cluster.register(&cluster.kafka_registration(2)), Err(ErrorCode::UNSUPPORTED_VERSION));
        }
        cluster.go_through(&[state]);
    }
    cluster.register(&cluster.kafka_registration(2)).unwrap();
    assert_eq!(cluster.change_topic(cluster.to("frozen")).code, REFUSED);
    assert_eq!(cluster.create_copy(1), REFUSED);
    assert!(cluster.change(creation("n", &[])).to_string().contains("read-only: 2. Upgrade"));
}

#[test]
fn the_statement_of_a_cut_into_remote_segments_is_accepted() {
    let mut cluster = Cluster::with_mirror();
    assert_eq!(cluster.create_copy(1), OK);

    let configs = vec![CopiedConfig { name: mirror::CUTS_REMOTE_KEY.into(), value: None }];
    assert_eq!(cluster.change_topic(TopicChange { configs, ..cluster.unchanged() }).code, OK);
}

#[test]
fn a_controller_without_mirrors_counts_while_it_is_a_voter() {
    let mut cluster = Cluster::new();
    let _: ControllerRegistrationResponse<'_> =
        cluster.call(&ControllerRegistrationRequest { controller_id: 9, ..Default::default() });
    for (voter, code) in [(9, REFUSED), (1, OK)] {
        cluster.committed.voters = vec![BrokerId(voter)];
        cluster.commit(0);
        assert_eq!(cluster.change(creation("m", &[])).code, code);
    }
}

#[test]
fn a_standby_controller_echoes_its_error() {
    let mut cluster = Cluster::new();
    cluster.step(Event::LeadershipLost);
    assert_eq!(cluster.change(creation("m", &[])).code, ErrorCode::NOT_CONTROLLER);
}

#[test]
fn plain_config_changes_neither_set_nor_drop_the_keys() {
    let mut cluster = Cluster::with_mirror();
    assert_eq!(cluster.create_copy(1), OK);
    cluster.written.clear();
    for (kind, name, key) in [
        (ConfigResourceType::TOPIC, "a", mirror::TOPIC_KEY),
        (ConfigResourceType::BROKER, "", "milena.mirror.m.bootstrap.servers"),
        (ConfigResourceType::BROKER, "", mirror::PRODUCER_ID_FLOOR_KEY),
        (ConfigResourceType::BROKER, "1", "milena.mirror.m.client.config"),
    ] {
        for operation in 0..2 {
            let mut request = set_config(kind, name, key, "promoted");
            request.resources[0].configs[0].config_operation = operation;
            let response: IncrementalAlterConfigsResponse<'_> = cluster.call(&request);
            assert_eq!(response.responses[0].error_code, ErrorCode::INVALID_CONFIG.0, "{key}");
        }
        let emptied = alter_configs_request::AlterConfigsResource {
            resource_type: kind.0,
            resource_name: name.into(),
            configs: vec![],
        };
        let response: AlterConfigsResponse<'_> =
            cluster.call(&AlterConfigsRequest { resources: vec![emptied], validate_only: false });
        assert_eq!(response.responses[0].error_code, 0);
    }
    let mut request = create_request("b", 1);
    request.topics[0].configs = vec![create_topics_request::CreatableTopicConfig {
        name: mirror::TOPIC_KEY.into(),
        value: Some("frozen".into()),
    }];
    let response: CreateTopicsResponse<'_> = cluster.call(&request);
    assert_eq!(response.topics[0].error_code, ErrorCode::INVALID_CONFIG.0);
    assert!(cluster.written.is_empty(), "{:?}", cluster.written);
}
