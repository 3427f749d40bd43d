//! Registration errors, sessions and controlled shutdown with several brokers.

use milena_types::BrokerId;

use super::*;

#[test]
fn invalid_registrations_are_rejected_with_kafkas_error_codes() {
    type Edit = fn(&mut BrokerRegistrationRequest<'_>);
    let cases: [(Edit, ErrorCode); 10] = [
        (|r| r.cluster_id = "other".into(), ErrorCode::INCONSISTENT_CLUSTER_ID),
        (|r| r.broker_id = 1, ErrorCode::DUPLICATE_BROKER_REGISTRATION),
        (|r| r.broker_id = -1, ErrorCode::INVALID_REGISTRATION),
        (|r| r.is_migrating_zk_broker = true, ErrorCode::BROKER_ID_NOT_REGISTERED),
        (|r| r.log_dirs = vec![].into(), ErrorCode::INVALID_REGISTRATION),
        (|r| r.log_dirs = vec![Uuid::ONE].into(), ErrorCode::INVALID_REGISTRATION),
        (|r| r.log_dirs = vec![uuid(20), uuid(21), uuid(20)].into(), ErrorCode::INVALID_REGISTRATION),
        (|r| r.log_dirs = vec![uuid(10)].into(), ErrorCode::INVALID_REGISTRATION),
        (|r| r.features.retain(|f| f.name != "group.version"), ErrorCode::UNSUPPORTED_VERSION),
        (|r| r.features.iter_mut().for_each(|f| f.max_supported_version = 7), ErrorCode::UNSUPPORTED_VERSION),
    ];
    let mut cluster = Cluster::with_brokers(1);
    for (index, (edit, code)) in cases.into_iter().enumerate() {
        let mut request = cluster.registration(2);
        edit(&mut request);
        assert_eq!(cluster.register(&request), Err(code), "case {index}");
    }
    assert!(cluster.written.is_empty());
}

#[test]
fn a_broker_must_list_kraft_version_once_it_is_finalized() {
    let mut cluster = Cluster::new();
    let _: UpdateFeaturesResponse<'_> = cluster.call(&upgrade(KRAFT_VERSION, 1));
    let mut request = cluster.registration(2);
    request.features.retain(|feature| feature.name != KRAFT_VERSION);
    assert_eq!(cluster.register(&request), Err(ErrorCode::UNSUPPORTED_VERSION));
    assert!(cluster.register(&cluster.registration(2)).is_ok());
}

#[test]
fn a_broker_is_unfenced_once_it_is_caught_up_and_ready() {
    let mut cluster = Cluster::new();
    let epoch = cluster.register(&cluster.registration(2)).unwrap();
    let mut state = |offset, want_fence| {
        let response = cluster.heartbeat(2, |r| (r.current_metadata_offset, r.want_fence) = (offset, want_fence));
        assert_eq!(response.is_fenced, cluster.broker(2).fenced);
        (response.is_caught_up, response.is_fenced)
    };
    assert_eq!(state(epoch - 1, false), (false, true));
    assert_eq!(state(epoch, true), (true, true));
    assert_eq!(state(epoch, false), (true, false));
    assert_eq!(state(epoch, true), (true, true));
    assert_eq!(cluster.heartbeat(2, |r| r.broker_epoch -= 1).error_code, ErrorCode::STALE_BROKER_EPOCH.0);
}

#[test]
fn a_silent_broker_is_fenced_when_its_session_expires_but_the_local_one_never() {
    let mut cluster = Cluster::with_brokers(3);
    cluster.advance(SESSION_TIMEOUT - Duration::from_millis(1));
    cluster.heartbeat(3, |_| {});
    assert!(cluster.written.is_empty());
    cluster.advance(Duration::from_millis(1));
    assert_eq!([1, 2, 3].map(|id| cluster.broker(id).fenced), [false, true, false]);
    assert_eq!(cluster.partition().isr, [1, 3].map(BrokerId));
    cluster.advance(Duration::from_secs(3600));
    assert_eq!([1, 2, 3].map(|id| cluster.broker(id).fenced), [false, true, true]);
    assert_eq!(cluster.engine.next_deadline(), None);
    assert!(!cluster.heartbeat(2, |_| {}).is_fenced);
}

#[test]
fn a_fencing_that_cannot_be_written_is_retried() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.now += SESSION_TIMEOUT;
    cluster.step(Event::Tick);
    cluster.fail_write();
    cluster.advance(Duration::ZERO);
    assert!(!cluster.broker(2).fenced);
    cluster.advance(SESSION_TIMEOUT);
    assert!(cluster.broker(2).fenced);
}

#[test]
fn a_registration_that_cannot_be_written_can_be_retried() {
    let mut cluster = Cluster::with_brokers(1).restart();
    cluster.send(encoded(&cluster.registration(1), 4));
    cluster.fail_write();
    cluster.join(&cluster.registration(1));
}

#[test]
fn a_new_incarnation_waits_for_the_old_session_to_expire() {
    let mut cluster = Cluster::with_brokers(2);
    let old_epoch = cluster.broker(2).epoch;
    let restarted = BrokerRegistrationRequest { incarnation_id: uuid(101), ..cluster.registration(2) };
    assert!(cluster.heartbeat(2, |r| r.want_fence = true).is_fenced);
    assert_eq!(cluster.register(&restarted), Err(ErrorCode::DUPLICATE_BROKER_REGISTRATION));
    cluster.advance(SESSION_TIMEOUT);
    assert!(cluster.register(&restarted).unwrap() > old_epoch.0);
    assert_eq!(cluster.heartbeat(2, |r| r.broker_epoch = old_epoch.0).error_code, ErrorCode::STALE_BROKER_EPOCH.0);
}

#[test]
fn a_controlled_shutdown_ends_when_all_active_brokers_know_the_new_leaders() {
    let mut cluster = Cluster::with_brokers(3);
    assert!(!cluster.shut_down(1));
    assert_eq!(
        (cluster.partition().leader, &cluster.partition().isr[..]),
        (Some(BrokerId(2)), BrokerId::list_from_wire(&[2, 3][..]))
    );
    cluster.heartbeat(2, |_| {});
    cluster.heartbeat(3, |r| r.current_metadata_offset -= 1);
    assert!(!cluster.shut_down(1) && !cluster.broker(1).fenced);
    cluster.heartbeat(3, |_| {});
    assert!(cluster.shut_down(1));
    assert!(cluster.heartbeat(1, |_| {}).is_fenced, "a late heartbeat does not unfence it");
}

#[test]
fn a_new_incarnation_registers_at_once_after_a_controlled_shutdown() {
    let mut cluster = Cluster::with_brokers(2);
    assert!(cluster.shut_down(2));
    cluster.join(&BrokerRegistrationRequest { incarnation_id: uuid(101), ..cluster.registration(2) });
}

#[test]
fn the_config_of_a_registered_broker_is_stored_without_the_brokers_checks() {
    let mut cluster = Cluster::with_brokers(2);
    let codes = ["1", "2", "3"].map(|name| {
        let request = set_config(ConfigResourceType::BROKER, name, "background.threads", "9");
        ErrorCode(cluster.call::<_, IncrementalAlterConfigsResponse<'_>>(&request).responses[0].error_code)
    });
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::NONE, ErrorCode::BROKER_ID_NOT_REGISTERED]);
}
