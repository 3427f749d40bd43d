//! Topic policies. The topic `a` has three replicas.

mod sequences;

use super::*;
use crate::error::ApiError;

const OK: ErrorCode = ErrorCode::NONE;
const REFUSED: ErrorCode = ErrorCode::POLICY_VIOLATION;

/// `@` is the cluster's default, `@2` a broker, and any other name a topic.
fn resource(name: &str) -> (i8, &str) {
    name.strip_prefix('@').map_or((ConfigResourceType::TOPIC.0, name), |id| (ConfigResourceType::BROKER.0, id))
}

/// `KEY=VALUE` sets, `KEY` deletes, `KEY+=VALUE` appends and `KEY-=VALUE` subtracts.
fn edit(text: &str) -> incremental_alter_configs_request::AlterableConfig<'_> {
    let found =
        [("+=", 2), ("-=", 3), ("=", 0)].into_iter().find_map(|(sign, code)| Some((text.split_once(sign)?, code)));
    let ((name, value), config_operation) = found.unwrap_or(((text, ""), 1));
    incremental_alter_configs_request::AlterableConfig {
        name: name.into(),
        config_operation,
        value: Some(value.into()),
    }
}

fn new_topic<'a>(name: &'a str, num_partitions: i32, replication_factor: i16, configs: &'a str) -> CreatableTopic<'a> {
    let configs = configs.split_whitespace().map(edit);
    let configs = configs.map(|it| create_topics_request::CreatableTopicConfig { name: it.name, value: it.value });
    CreatableTopic {
        name: name.into(),
        num_partitions,
        replication_factor,
        configs: configs.collect(),
        ..Default::default()
    }
}

impl Cluster {
    /// `settings` are without `milena.policy.`.
    pub(super) fn set_policies(&mut self, settings: &str) {
        let keys = String::from_iter(settings.split_whitespace().map(|it| format!("milena.policy.{it} ")));
        assert_eq!(self.edit_configs(&[("@", &keys)]), [OK], "{settings}");
    }

    /// Also checks that `validate_only` has the same result.
    fn edit_configs(&mut self, resources: &[(&str, &str)]) -> Vec<ErrorCode> {
        let resources = resources.iter().map(|(name, edits)| incremental_alter_configs_request::AlterConfigsResource {
            resource_type: resource(name).0,
            resource_name: resource(name).1.into(),
            configs: edits.split_whitespace().map(edit).collect(),
        });
        let [validated, made]: [IncrementalAlterConfigsResponse<'_>; 2] = [true, false].map(|validate_only| {
            self.call(&IncrementalAlterConfigsRequest {
                resources: resources.clone().collect(),
                validate_only,
                ..Default::default()
            })
        });
        assert_eq!(validated, made);
        made.responses.iter().map(|it| ErrorCode(it.error_code)).collect()
    }

    fn replace_configs(&mut self, name: &str, configs: &str) -> ErrorCode {
        let configs = configs.split_whitespace().map(edit);
        let resources = vec![alter_configs_request::AlterConfigsResource {
            resource_type: resource(name).0,
            resource_name: resource(name).1.into(),
            configs: configs
                .map(|it| alter_configs_request::AlterableConfig { name: it.name, value: it.value })
                .collect(),
        }];
        let response: AlterConfigsResponse<'_> = self.call(&AlterConfigsRequest { resources, validate_only: false });
        ErrorCode(response.responses[0].error_code)
    }

    fn create_all(&mut self, topics: &[CreatableTopic<'_>]) -> Vec<ErrorCode> {
        let response: CreateTopicsResponse<'_> =
            self.call(&CreateTopicsRequest { topics: topics.to_vec(), ..Default::default() });
        response.topics.iter().map(|it| ErrorCode(it.error_code)).collect()
    }

    fn grow_all(&mut self, topics: &[(&str, i32)]) -> Vec<ErrorCode> {
        use create_partitions_request::CreatePartitionsTopic;
        let topics =
            topics.iter().map(|&(name, count)| CreatePartitionsTopic { name: name.into(), count, assignments: None });
        let response: CreatePartitionsResponse<'_> = self.call(&CreatePartitionsRequest {
            topics: topics.collect(),
            timeout_ms: 1,
            validate_only: false,
            ..Default::default()
        });
        response.results.iter().map(|it| ErrorCode(it.error_code)).collect()
    }

    fn remove(&mut self, name: Option<&str>, topic_id: Uuid) -> ApiError {
        let topics = vec![delete_topics_request::DeleteTopicState { name: name.map(Into::into), topic_id }];
        let mut response: DeleteTopicsResponse<'_> =
            self.call(&DeleteTopicsRequest { topics, timeout_ms: 1, ..Default::default() });
        let result = response.responses.remove(0);
        ApiError { code: ErrorCode(result.error_code), message: result.error_message }
    }

    fn move_first(&mut self, topic: &str, replicas: Option<&[i32]>) -> ErrorCode {
        use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
        let partitions = vec![ReassignablePartition { partition_index: 0, replicas: replicas.map(Into::into) }];
        let topics = vec![ReassignableTopic { name: topic.into(), partitions }];
        let response: AlterPartitionReassignmentsResponse<'_> =
            self.call(&AlterPartitionReassignmentsRequest { topics, ..Default::default() });
        ErrorCode(response.responses[0].partitions[0].error_code)
    }
}

fn with_policies(settings: &str) -> Cluster {
    let mut cluster = Cluster::with_brokers(3);
    cluster.set_policies(settings);
    cluster
}

#[test]
fn a_protected_topic_is_deleted_only_once_every_policy_excludes_it() {
    let mut cluster = with_policies("p.protect=true q.topics=a* q.protect=true").restart();
    let message = "Policy p protects topic a: it cannot be deleted unless milena.policy.p.exclude lists the topic.";
    assert_eq!(cluster.remove(Some("a"), Uuid::ZERO), ApiError::new(REFUSED, message));

    cluster.set_policies("p.exclude+=a");
    assert_eq!(cluster.replace_configs("@", "min.insync.replicas=1"), OK);
    assert_eq!(cluster.remove(None, cluster.topic_id()).code, REFUSED);

    cluster.set_policies("q.protect");
    assert_eq!(cluster.remove(None, cluster.topic_id()).code, OK);
}

#[test]
fn protection_compares_effective_values() {
    let mut cluster = with_policies("p.protect=true");
    for (name, edits, code) in [
        ("a", "retention.ms=7", REFUSED),
        ("a", "retention.bytes=9999999999", REFUSED),
        ("a", "cleanup.policy+=compact", REFUSED),
        ("a", "cleanup.policy=compact", REFUSED),
        ("a", "remote.log.delete.on.disable=TRUE", REFUSED),
        ("@", "log.retention.ms=7", REFUSED),
        ("@2", "log.retention.bytes=7", REFUSED),
        ("@2", "log.cleanup.policy+=compact", REFUSED),
        ("@2", "log.retention.ms=${env:RETENTION}", REFUSED),
        ("@", "log.retention.ms=7 milena.policy.p.protect=false", REFUSED),
        ("@", "log.retention.ms=-1", OK),
        ("@", "log.retention.ms", REFUSED),
        // Brokers would ignore these, and fall back to a week.
        ("@", "log.retention.ms=forever", REFUSED),
        ("@2", "log.retention.ms=0", REFUSED),
        ("a", "retention.ms=-1 cleanup.policy-=delete segment.ms=5", OK),
        ("@2", "log.retention.ms=7", OK),
        ("a", "retention.ms", REFUSED),
        ("a", "cleanup.policy", REFUSED),
    ] {
        assert_eq!(cluster.edit_configs(&[(name, edits)]), [code], "{name}: {edits}");
    }
    assert_eq!(cluster.replace_configs("a", "retention.ms=-1"), REFUSED);
    assert_eq!(cluster.replace_configs("a", "retention.ms=-1 cleanup.policy="), OK);
}

#[test]
fn two_harmless_changes_of_one_request_do_not_add_up() {
    let changes = [("a", "retention.bytes"), ("@", "log.retention.bytes=7")];
    for changes in [changes, [changes[1], changes[0]]] {
        let mut cluster = with_policies("p.protect=true");
        cluster.set_topic_config("retention.bytes", "-1");
        assert_eq!(cluster.edit_configs(&changes), [OK, REFUSED]);
    }
}

#[test]
fn a_new_topic_is_judged_with_its_defaults_and_assignments() {
    let mut cluster = with_policies(
        "n.allow.create=false n.exclude=t* p.min.replication.factor=2 p.max.partitions=2 p.config.retention.ms=..9",
    );
    let assignments = vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: vec![1].into() }];
    for (topic, code) in [
        (new_topic("a", 9, 1, ""), ErrorCode::TOPIC_ALREADY_EXISTS),
        (new_topic("u", 2, 2, "retention.ms=9"), REFUSED),
        (new_topic("t", 3, 2, "retention.ms=9"), REFUSED),
        (new_topic("t", 2, 1, "retention.ms=9"), REFUSED),
        (CreatableTopic { assignments, ..new_topic("t", -1, -1, "retention.ms=9") }, REFUSED),
        (new_topic("t", 2, 2, ""), REFUSED),
        (new_topic("t", 2, -1, "retention.ms=9"), OK),
    ] {
        assert_eq!(cluster.create_all(std::slice::from_ref(&topic)), [code], "{topic:?}");
    }
    assert_eq!(cluster.grow_all(&[("t", 3), ("a", 2)]), [REFUSED, OK]);
}

#[test]
fn the_total_follows_requests_deletions_failed_writes_and_policies() {
    let mut cluster = with_policies("p.max.total.partitions=5");
    let topics = [new_topic("b", 2, 1, ""), new_topic("c", 3, 1, ""), new_topic("d", 1, 1, "")];
    assert_eq!(cluster.create_all(&topics), [OK, REFUSED, OK]);

    cluster.send(encoded(&create_request("lost", 1), 7));
    cluster.fail_write();
    assert_eq!(cluster.grow_all(&[("b", 3), ("d", 2)]), [OK, REFUSED]);

    assert_eq!(cluster.remove(Some("b"), Uuid::ZERO).code, OK);
    assert_eq!(cluster.grow_all(&[("d", 4), ("a", 2)]), [OK, REFUSED]);

    cluster.set_policies("p.exclude=d");
    assert_eq!(cluster.grow_all(&[("a", 5)]), [OK]);
}

#[test]
fn an_old_violation_prevents_neither_throttles_nor_moves() {
    let mut cluster = Cluster::with_brokers(3);
    assert_eq!(cluster.move_first("a", Some(&[1, 2])), OK);
    cluster.set_policies("p.min.replication.factor=3 p.config.retention.ms=..9 p.protect=true");

    let throttles = [("a", "leader.replication.throttled.replicas=*"), ("@1", "leader.replication.throttled.rate=9")];
    assert_eq!(cluster.edit_configs(&throttles), [OK, OK]);
    for (replicas, code) in [(Some(&[1][..]), REFUSED), (Some(&[1, 3]), OK), (Some(&[1, 2, 3]), OK), (None, OK)] {
        assert_eq!(cluster.move_first("a", replicas), code, "{replicas:?}");
    }
}

#[test]
fn a_protected_topic_does_not_move_to_a_shorter_default() {
    let mut cluster = Cluster::with_brokers(3);
    assert_eq!(cluster.move_first("a", Some(&[1])), OK);
    assert_eq!(cluster.edit_configs(&[("@3", "log.retention.ms=7")]), [OK]);
    cluster.set_policies("p.protect=true");
    assert_eq!(cluster.move_first("a", Some(&[3])), REFUSED);
    assert_eq!(cluster.move_first("a", Some(&[2])), OK);

    cluster.set_topic_config("retention.ms", "-1");
    assert_eq!(cluster.move_first("a", Some(&[3])), OK);
}

#[test]
fn internal_and_restored_topics_are_protected_but_not_bounded() {
    let mut cluster = with_policies("p.protect=true p.allow.create=false p.max.total.partitions=1");
    for name in
        ["__consumer_offsets", "__transaction_state", "__share_group_state", "__remote_log_metadata", "_schemas"]
    {
        assert_eq!(cluster.create_all(&[new_topic(name, 1, 1, "")]), [OK]);
        assert_eq!(cluster.grow_all(&[(name, 2)]), [REFUSED]);
        assert_eq!(cluster.remove(Some(name), Uuid::ZERO).code, REFUSED);
    }
    assert_eq!(cluster.edit_configs(&[("_schemas", "cleanup.policy=compact")]), [OK]);

    use create_topics_request::RestoredTopic;
    let topics =
        vec![CreatableTopic { name: "r".into(), num_partitions: 2, replication_factor: 1, ..Default::default() }];
    let restored = vec![RestoredTopic { name: "r".into(), topic_id: uuid(7), leader_epoch: 1, next_producer_id: 0 }];
    let response: CreateTopicsResponse<'_> =
        cluster.call(&CreateTopicsRequest { topics, restored, ..Default::default() });
    assert_eq!(response.topics[0].error_code, 0);
    assert_eq!(cluster.remove(None, uuid(7)).code, REFUSED);
}

#[test]
fn the_controller_validates_the_keys() {
    let mut cluster = with_policies(&String::from_iter((0..100).map(|name| format!("{name}.topics=a "))));
    for (name, edits) in [
        ("@", "milena.policy.1.protct=true"),
        ("@", "milena.policy.1.topics-=a"),
        ("@", "milena.policy.100.protect=true"),
        ("@2", "milena.policy.1.protect=true"),
    ] {
        assert_eq!(cluster.edit_configs(&[(name, edits)]), [ErrorCode::INVALID_CONFIG], "{edits}");
    }
    cluster.set_policies("0.topics 100.protect=true");
}

#[test]
fn the_defaults_of_many_brokers_share_one_scan_of_the_topics() {
    let mut cluster = Cluster::with_brokers(10);
    let names = Vec::from_iter((0..200).map(|n| format!("t{n}")));
    let topics = names.iter().map(|name| new_topic(name, 1, 1, "retention.ms=9000")).collect();
    let _: CreateTopicsResponse<'_> = cluster.call(&CreateTopicsRequest { topics, ..Default::default() });
    cluster.set_policies("p.topics=t* p.protect=true");

    let brokers = Vec::from_iter((1..=10).map(|id| (id.to_string(), (1000 * id).to_string())));
    let requests = brokers.iter().map(|(id, ms)| set_config(ConfigResourceType::BROKER, id, "log.retention.ms", ms));
    let request = IncrementalAlterConfigsRequest {
        resources: requests.flat_map(|it| it.resources).collect(),
        validate_only: true,
        ..Default::default()
    };
    let (response, work): (IncrementalAlterConfigsResponse<'_>, _) = cluster.measure(&request);
    assert!(response.responses.iter().all(|it| it.error_code == 0));
    let scanned = work - brokers.len() * MAX_ITEMS_PER_ROUND;
    assert!((200..500).contains(&scanned), "{scanned} items");

    // A topic that begins to inherit in the middle of a request counts for the rest of it.
    let edits = [("@1", "log.retention.ms=10000"), ("t7", "retention.ms"), ("@2", "log.retention.ms=10000")];
    assert_eq!(cluster.edit_configs(&edits), [OK, OK, REFUSED]);
}
