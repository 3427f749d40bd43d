//! Deferred responses, failed writes, and changes of leadership.

use super::*;

fn create(cluster: &mut Cluster, name: &str) -> RequestId {
    cluster.send(encoded(&create_request(name, -1), 7))
}

fn outcome(cluster: &mut Cluster, id: RequestId) -> ErrorCode {
    ErrorCode(cluster.response::<CreateTopicsResponse<'_>>(id, 7).topics[0].error_code)
}

#[test]
fn a_response_waits_until_the_records_that_it_has_seen_are_committed() {
    let mut cluster = Cluster::with_brokers(1);
    let [first, duplicate, second] = ["b", "b", "c"].map(|name| create(&mut cluster, name));
    assert_eq!((cluster.uncommitted.len(), cluster.responses.len()), (2, 0));
    cluster.commit(1);
    assert_eq!(outcome(&mut cluster, first), ErrorCode::NONE);
    assert_eq!(outcome(&mut cluster, duplicate), ErrorCode::TOPIC_ALREADY_EXISTS);
    assert!(cluster.responses.is_empty());
    cluster.commit(1);
    assert_eq!(outcome(&mut cluster, second), ErrorCode::NONE);
    let nothing_pending = create(&mut cluster, "c");
    assert_eq!(outcome(&mut cluster, nothing_pending), ErrorCode::TOPIC_ALREADY_EXISTS);
}

#[test]
fn a_failed_write_fails_the_deferred_requests_and_forgets_their_records() {
    let mut cluster = Cluster::with_brokers(1);
    let [committed, lost, duplicate] = ["b", "c", "c"].map(|name| create(&mut cluster, name));
    cluster.commit(1);
    cluster.fail_write();
    let outcomes = [committed, lost, duplicate].map(|id| outcome(&mut cluster, id));
    assert_eq!(outcomes, [ErrorCode::NONE, ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::KAFKA_STORAGE_ERROR]);
    let retry = create(&mut cluster, "c");
    cluster.commit(1);
    assert_eq!(outcome(&mut cluster, retry), ErrorCode::NONE);
}

#[test]
fn a_controller_that_loses_leadership_returns_not_controller_and_drops_its_pending_state() {
    let mut cluster = Cluster::with_brokers(2);
    let deferred = create(&mut cluster, "b");
    cluster.step(Event::LeadershipLost);
    cluster.uncommitted.clear();
    let later = create(&mut cluster, "c");
    assert_eq!([deferred, later].map(|id| outcome(&mut cluster, id)), [ErrorCode::NOT_CONTROLLER; 2]);
    assert!(cluster.uncommitted.is_empty() && cluster.engine.next_deadline().is_none());
    cluster.now += Duration::from_secs(60);
    cluster.step(Event::LeadershipGained);
    assert_eq!(cluster.engine.next_deadline(), Some(cluster.now + SESSION_TIMEOUT), "sessions start afresh");
    let retry = create(&mut cluster, "b");
    cluster.commit(1);
    assert_eq!(outcome(&mut cluster, retry), ErrorCode::NONE);
}

#[test]
fn a_pending_dynamic_config_applies_to_the_next_request_until_it_is_discarded() {
    let mut cluster = Cluster::with_brokers(1);
    let min_isr = |cluster: &Cluster| cluster.engine.active.as_ref().unwrap().pending.config.min_insync_replicas();
    cluster.send(encoded(&set_config(ConfigResourceType::BROKER, "", "min.insync.replicas", "3"), 1));
    assert_eq!(min_isr(&cluster), 3);
    cluster.fail_write();
    assert_eq!(min_isr(&cluster), 1);
}

#[test]
fn a_panic_in_a_handler_fails_only_its_request() {
    struct PanickingRng;
    impl Rng for PanickingRng {
        fn next_u64(&mut self) -> u64 {
            panic!("on purpose")
        }
    }
    let mut cluster = Cluster::start(Cluster::with_brokers(1).committed, 1, PanickingRng);
    let panicked = create(&mut cluster, "b");
    assert_eq!(outcome(&mut cluster, panicked), ErrorCode::UNKNOWN_SERVER_ERROR);
    assert!(cluster.uncommitted.is_empty());
    let next = create(&mut cluster, "a");
    assert_eq!(outcome(&mut cluster, next), ErrorCode::TOPIC_ALREADY_EXISTS);
}

#[test]
fn a_record_that_contradicts_the_image_is_never_appended() {
    let cluster = Cluster::with_brokers(1);
    let mut pending = Pending::new(&cluster.committed, &config(""), cluster.now);
    let records = [cluster.topic_id(), uuid(77)].map(|topic_id| RemoveTopicRecord { topic_id }.into());
    assert!(pending.append(records.into(), true, cluster.now).is_err());
    assert_eq!((&pending.image, pending.end_offset), (&cluster.committed.image, cluster.committed.high_watermark));
}

#[test]
fn a_kraft_version_upgrade_becomes_control_records_and_a_no_op() {
    let mut cluster = Cluster::with_brokers(1);
    for _ in 0..2 {
        assert_eq!(cluster.call::<_, UpdateFeaturesResponse<'_>>(&upgrade(KRAFT_VERSION, 1)).error_code, 0);
    }
    assert_eq!((cluster.committed.kraft_version, cluster.take_written()), (1, vec![vec!["NoOpRecord v0".to_owned()]]));
}
