use milena_protocol::messages::incremental_alter_configs_request::{CopiedConfig, PartitionCut, PartitionHalt};
use milena_types::LeaderEpoch;

use super::*;

fn copying(partitions: i32) -> Cluster {
    let mut cluster = Cluster::with_mirror();
    assert_eq!(cluster.create_copy(partitions), OK);
    cluster
}

fn epochs(cluster: &Cluster) -> Vec<i32> {
    cluster.committed.image.topics().get("a").unwrap().partitions.iter().map(|it| it.leader_epoch.0).collect()
}

fn add_partition(cluster: &mut Cluster, is_mirrored: bool) -> ErrorCode {
    use create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
    let count = i32::try_from(epochs(cluster).len()).unwrap() + 1;
    let topics = vec![CreatePartitionsTopic { name: "a".into(), count, assignments: None }];
    let response: CreatePartitionsResponse<'_> =
        cluster.call(&CreatePartitionsRequest { topics, timeout_ms: 1000, is_mirrored, ..Default::default() });
    ErrorCode(response.results[0].error_code)
}

fn rejoin(cluster: &Cluster, points: &[(i32, i64)]) -> TopicChange<'static> {
    let cuts = points.iter().map(|&(partition, offset)| PartitionCut { partition, offset });
    TopicChange { cuts: cuts.collect(), ..cluster.to("copying") }
}

fn halt(cluster: &mut Cluster, partition: i32, leader_epoch: i32, reason: &str) -> ErrorCode {
    let halts = vec![PartitionHalt { partition, leader_epoch, reason: reason.into() }];
    cluster.change_topic(TopicChange { halts, ..cluster.unchanged() }).code
}

#[test]
fn only_the_side_that_writes_a_topic_adds_partitions_and_none_has_a_foreign_epoch() {
    let mut cluster = copying(1);
    for (state, [by_user, by_mirror], expected) in [
        ("following", [REFUSED, OK], &[100_007; 2][..]),
        ("promoting", [REFUSED, REFUSED], &[100_008; 2]),
        ("promoted", [OK, REFUSED], &[100_008; 3]),
        ("frozen", [REFUSED, REFUSED], &[100_008; 3]),
        ("copying", [REFUSED, OK], &[200_009; 4]),
    ] {
        cluster.go_through(&[state]);
        assert_eq!([false, true].map(|it| add_partition(&mut cluster, it)), [by_user, by_mirror], "{state}");
        assert_eq!(epochs(&cluster), expected, "{state}");
    }
    assert!(cluster.mirror().promoted_topics.is_empty());
}

#[test]
fn a_change_that_was_decided_on_older_metadata_fails_as_a_whole() {
    let mut cluster = copying(1);
    let early = TopicChange { is_forced: true, ..cluster.to("promoting") };
    cluster.go_through(&["following"]);
    let current = cluster.to("promoting");
    for (topics, code) in [
        (vec![early], STALE),
        (vec![TopicChange { topic_id: uuid(9), ..current.clone() }], STALE),
        (vec![current.clone(), TopicChange { name: "b".into(), ..current.clone() }], STALE),
        (vec![current.clone(), current.clone()], ErrorCode::INVALID_REQUEST),
    ] {
        assert_eq!(cluster.change(MirrorChange { topics, ..with_settings(&[("paused", "true")]) }).code, code);
    }
}

#[test]
fn only_the_current_leader_halts_and_a_rejoin_or_force_ends_that() {
    let mut cluster = copying(2);
    cluster.go_through(&["following"]);
    assert_eq!(halt(&mut cluster, 1, 100_006, "deposed"), STALE);
    assert_eq!(halt(&mut cluster, 2, 100_007, "unknown"), STALE);
    assert_eq!(halt(&mut cluster, 1, 100_007, &"€".repeat(200)), OK);
    assert_eq!(halt(&mut cluster, 1, 100_007, "second"), OK);
    assert_eq!(Vec::from_iter(mirror::halts(&cluster.topic_configs())), [(1, &*"€".repeat(166))]);
    assert_eq!(cluster.change_topic(cluster.to("promoting")).code, REFUSED);
    for (state, epoch, code) in [("copying", 100_008, OK), ("promoting", 100_009, STALE)] {
        assert_eq!(cluster.change_topic(TopicChange { is_forced: true, ..cluster.to(state) }).code, OK);
        assert_eq!(mirror::halts(&cluster.topic_configs()).count(), 0);
        assert_eq!(halt(&mut cluster, 0, epoch, "again"), code);
    }
}

#[test]
fn rejoin_points_come_with_their_epoch_and_outlive_a_promotion() {
    let mut cluster = copying(3);
    let outside_rejoin =
        TopicChange { state: Some("promoting".into()), is_forced: true, ..rejoin(&cluster, &[(0, 1)]) };
    let invalid = [&[(3, 1)][..], &[(0, -1)], &[(0, 1), (0, 2)]].map(|points| rejoin(&cluster, points));
    for change in invalid.into_iter().chain([outside_rejoin]) {
        assert_eq!(cluster.change_topic(change).code, ErrorCode::INVALID_REQUEST);
    }
    for points in [[(0, 5), (1, 5)], [(0, 9), (1, 0)]] {
        assert_eq!(cluster.change_topic(rejoin(&cluster, &points)).code, OK);
    }
    cluster.go_through(&["following", "promoting", "promoted"]);
    let stored =
        [0, 1, 2].map(|index| cluster.topic_configs().remove(&mirror::rejoin_points_key(index)).unwrap_or_default());
    assert_eq!(stored, ["100008:5,100009:9", "100009:0", ""]);
}

#[test]
fn a_raise_starts_above_every_partition_and_changes_nothing_but_the_epochs() {
    let mut cluster = copying(2);
    cluster.go_through(&["following"]);
    let topic_id = cluster.topic_id();
    let moving_without_leader = PartitionRecord {
        topic_id,
        partition_id: 0,
        replicas: vec![2, 3, 4].into(),
        adding_replicas: vec![4].into(),
        removing_replicas: vec![2].into(),
        eligible_leader_replicas: Some(vec![2, 3].into()),
        last_known_elr: Some(vec![2].into()),
        leader: -1,
        leader_recovery_state: 1,
        leader_epoch: 101_020,
        ..Default::default()
    };
    let crash = PartitionChangeRecord {
        topic_id,
        partition_id: 0,
        eligible_leader_replicas: Some(vec![3].into()),
        ..Default::default()
    };
    cluster.committed.image =
        crate::testing::with(&cluster.committed.image, &[moving_without_leader.into(), crash.into()]);
    cluster.commit(0);
    let before = cluster.partition().clone();
    assert_eq!(before.former_elr, [BrokerId(2)]);
    cluster.go_through(&["promoting"]);
    assert_eq!(epochs(&cluster), [101_021; 2]);
    let partition_epoch = cluster.partition().partition_epoch;
    assert!(partition_epoch > before.partition_epoch);
    assert_eq!(*cluster.partition(), Partition { leader_epoch: LeaderEpoch(101_021), partition_epoch, ..before });
}

#[test]
fn a_change_that_exceeds_a_batch_is_a_transaction() {
    let mut cluster = copying(5001);
    for (partitions, is_transaction) in [(4999, false), (5000, true)] {
        let topics = vec![rejoin(&cluster, &Vec::from_iter((0..partitions).map(|index| (index, 0))))];
        cluster.send(encoded(&request(MirrorChange { topics, ..with_settings(&[]) }), 1));
        let Append { records, atomic, .. } = &cluster.uncommitted[0];
        let ends = [records.first(), records.last()].map(|it| it.unwrap().record.name());
        assert_eq!([ends == ["BeginTransactionRecord", "EndTransactionRecord"], !atomic], [is_transaction; 2]);
        cluster.commit(1);
    }
}

#[test]
fn copied_configs_are_validated_with_the_local_ones() {
    let mut cluster = copying(1);
    cluster.engine.static_config = config("remote.log.storage.system.enable=true\n");
    cluster.fail_write();
    cluster.set_topic_config("remote.storage.enable", "true");
    cluster.set_topic_config("local.retention.ms", "5000");
    let mut copy = |name: &'static str, value: &'static str| {
        let configs = vec![CopiedConfig { name: name.into(), value: Some(value.into()) }];
        cluster.change_topic(TopicChange { configs, ..cluster.unchanged() })
    };
    assert_eq!(copy("retention.ms", "6000").code, OK);
    assert_eq!(copy(mirror::TOPIC_KEY, "promoted").code, ErrorCode::INVALID_CONFIG);
    for (name, value, cause) in
        [("retention.ms", "4000", "local.retention.ms"), ("cleanup.policy", "compact", "Remote log")]
    {
        let error = copy(name, value).to_string();
        assert!(["Topic a: the source's configs", cause, "--set"].iter().all(|it| error.contains(it)), "{error}");
    }
    assert_eq!(copy("min.insync.replicas", "2").code, OK);
    assert_eq!(cluster.take_written(), [["ConfigRecord v0", "ClearElrRecord v0"]]);
    assert_eq!(cluster.topic_configs()["retention.ms"], "6000");
}

#[test]
fn a_deleted_topic_is_created_again_unless_it_was_promoted() {
    let mut cluster = copying(1);
    for (states, code) in [(&["following"][..], OK), (&["following", "promoting"], STALE)] {
        cluster.go_through(states);
        let request = DeleteTopicsRequest { topic_names: vec!["a".into()], timeout_ms: 1000, ..Default::default() };
        let _: DeleteTopicsResponse<'_> = cluster.call_at(&request, 5);
        assert!(cluster.topic_configs().is_empty());
        assert_eq!(cluster.create_copy(1), code);
    }
}

#[test]
fn only_the_current_leader_stores_a_checkpoint_and_the_promotion_removes_it() {
    const KEY: &str = "milena.mirror.checkpoint.0";
    let mut cluster = copying(1);
    for (value, code) in [
        ("leader=100006 end=0 source=", STALE),
        ("leader=100007", ErrorCode::INVALID_REQUEST),
        ("leader=100007 end=0 source=5:0", OK),
    ] {
        let configs = vec![CopiedConfig { name: KEY.into(), value: Some(value.into()) }];
        assert_eq!(cluster.change_topic(TopicChange { configs, ..cluster.unchanged() }).code, code, "{value}");
    }
    assert_eq!(cluster.topic_configs()[KEY], "leader=100007 end=0 source=5:0");

    cluster.go_through(&["following", "promoting", "promoted"]);
    assert!(!cluster.topic_configs().contains_key(KEY));
}

#[test]
fn a_mirror_bypasses_bounds_but_cannot_weaken_a_protected_copy() {
    let mut cluster = Cluster::with_mirror();
    cluster.set_policies("p.protect=true p.allow.create=false p.max.partitions=1 p.config.retention.ms=..9");
    assert_eq!(cluster.create_copy(2), OK);
    assert_eq!(add_partition(&mut cluster, true), OK);

    for (value, code) in [(Some("-1"), OK), (Some("5"), REFUSED), (None, REFUSED)] {
        let configs = vec![CopiedConfig { name: "retention.ms".into(), value: value.map(Into::into) }];
        assert_eq!(cluster.change_topic(TopicChange { configs, ..cluster.unchanged() }).code, code, "{value:?}");
    }

    let mut change = rejoin(&cluster, &[(0, 5)]);
    assert_eq!(cluster.change_topic(change.clone()).code, REFUSED);
    change.configs.push(CopiedConfig { name: mirror::KEEPS_RECORDS_KEY.into(), value: None });
    assert_eq!(cluster.change_topic(change).code, OK);
    assert!(!cluster.topic_configs().contains_key(mirror::KEEPS_RECORDS_KEY));
}
