//! Changes of the voters, and registrations after a restart, with the other nodes played by the tests.

use milena_raft::{Fetch, ReplicaKey, VoterEndpoint};

use super::*;

const OTHER: ReplicaKey = ReplicaKey { id: BrokerId(2), directory_id: Uuid::ONE };

fn leader(disk: &SimDisk, port: u16) -> Driver {
    let env = env(disk);
    let mut options = open(&env).unwrap().options().clone();
    options.raft.listener_name = "C".into();
    options.raft.endpoints = vec![VoterEndpoint { name: "C".into(), host: "h".into(), port }];
    let log = MetadataLog::open(env.disk().clone(), options, NOW).unwrap();
    Driver::start(env, log, config(), "c".into(), uuid(1), true).unwrap()
}

fn dynamic(disk: &SimDisk) -> Driver {
    let mut driver = leader(disk, 1);
    let update = update_features_request::FeatureUpdateKey {
        feature: "kraft.version".into(),
        max_version_level: 1,
        ..Default::default()
    };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    assert_eq!(call::<UpdateFeaturesResponse<'_>>(&mut driver, &request).error_code, 0);
    driver
}

fn add() -> AddRaftVoterRequest<'static> {
    AddRaftVoterRequest {
        cluster_id: None,
        timeout_ms: 1000,
        voter_id: OTHER.id.0,
        voter_directory_id: OTHER.directory_id,
        listeners: vec![add_raft_voter_request::Listener { name: "C".into(), host: "h".into(), port: 2 }],
        ack_when_committed: true,
    }
}

/// Runs a round, and returns the error codes of its responses.
fn errors(driver: &mut Driver, request: Option<Request>) -> Vec<ErrorCode> {
    let output = driver.run_round(request.into_iter().map(|request| (request, oneshot::channel().0)));
    output.responses.into_iter().map(|(_, body)| top_level_error(&body.unwrap())).collect()
}

/// The other node acknowledges the whole log.
fn fetch(driver: &mut Driver) -> Vec<ErrorCode> {
    let (epoch, log_end, mut body) = (driver.log().epoch(), driver.log().view().end(), Writer::new());
    let fetch = Fetch { replica: OTHER, epoch, log_end, high_watermark: None, max_wait: Duration::ZERO, max_bytes: 1 };
    wire::encode_request(&mut body, &milena_raft::Request::Fetch(fetch), 18, "c").unwrap();
    let request = Request { key: ApiKey::FETCH, version: 18, body: body.into_bytes().into(), sender: Sender::NODE };
    driver.on_raft_request(&request, oneshot::channel().0);
    errors(driver, None)
}

/// Requests the addition of a node that supports `kraft.version` up to this level, or is unreachable.
fn try_to_add(driver: &mut Driver, max_version: Option<i16>) -> Vec<ErrorCode> {
    assert_eq!(errors(driver, Some(encoded(&add()))), []);
    let response = max_version.map(|max_version| {
        let feature =
            api_versions_response::SupportedFeatureKey { name: "kraft.version".into(), min_version: 0, max_version };
        let mut body = Writer::new();
        ApiVersionsResponse { supported_features: vec![feature], ..Default::default() }.encode(&mut body, 4).unwrap();
        body.into_bytes()
    });
    driver.on_call_response(ApiKey::API_VERSIONS, response.ok_or(ErrorCode::BROKER_NOT_AVAILABLE.into()));
    errors(driver, None)
}

#[test]
fn invalid_changes_are_rejected() {
    let unsupported = errors(&mut leader(&formatted(1, None), 1), Some(encoded(&add())));
    assert_eq!(unsupported, [ErrorCode::UNSUPPORTED_VERSION]);
    let remove =
        |voter_id| encoded(&RemoveRaftVoterRequest { cluster_id: None, voter_id, voter_directory_id: uuid(10) });
    let mut driver = dynamic(&formatted(1, None));
    for (request, expected) in [
        (encoded(&AddRaftVoterRequest { cluster_id: Some("d".into()), ..add() }), ErrorCode::INCONSISTENT_CLUSTER_ID),
        (encoded(&AddRaftVoterRequest { voter_id: -1, ..add() }), ErrorCode::INVALID_REQUEST),
        (encoded(&AddRaftVoterRequest { listeners: vec![], ..add() }), ErrorCode::INVALID_REQUEST),
        (encoded(&AddRaftVoterRequest { voter_id: 1, ..add() }), ErrorCode::DUPLICATE_VOTER),
        (encoded(&UpdateRaftVoterRequest { cluster_id: None, ..Default::default() }), ErrorCode::FENCED_LEADER_EPOCH),
        (remove(7), ErrorCode::VOTER_NOT_FOUND),
        (remove(1), ErrorCode::VOTER_NOT_FOUND),
    ] {
        assert_eq!(errors(&mut driver, Some(request)), [expected]);
    }
}

#[test]
fn a_voter_must_be_reachable_and_caught_up_and_its_addition_waits_for_the_commit() {
    let driver = &mut dynamic(&formatted(1, None));
    assert_eq!(try_to_add(driver, Some(1)), [ErrorCode::REQUEST_TIMED_OUT]);
    fetch(driver);
    assert_eq!(try_to_add(driver, None), [ErrorCode::REQUEST_TIMED_OUT]);
    assert_eq!(try_to_add(driver, Some(0)), [ErrorCode::INVALID_REQUEST]);
    assert_eq!(try_to_add(driver, Some(1)), []);
    let second = encoded(&AddRaftVoterRequest { voter_id: 3, ..add() });
    assert_eq!(errors(driver, Some(second)), [ErrorCode::REQUEST_TIMED_OUT]);
    assert_eq!(fetch(driver), [ErrorCode::NONE]);

    let leave = RemoveRaftVoterRequest { cluster_id: None, voter_id: 1, voter_directory_id: uuid(10) };
    assert_eq!(errors(driver, Some(encoded(&leave))), []);
    assert_eq!(fetch(driver), [ErrorCode::NONE]);
    assert!(!driver.log().engine().is_leader());
}

#[test]
fn a_leader_records_its_new_endpoint() {
    let disk = formatted(1, None);
    dynamic(&disk).stop().unwrap();
    let mut driver = leader(&disk, 7);
    errors(&mut driver, None);
    assert_eq!(driver.log().voters().get(BrokerId(1)).unwrap().endpoints[0].port, 7);
}

#[test]
fn a_new_process_replaces_a_disconnected_broker_only_on_the_same_directories() {
    let mut driver = leader(&formatted(1, None), 1);
    let connections = driver.connections.clone();
    let mut register = |request: &BrokerRegistrationRequest<'_>| errors(&mut driver, Some(encoded(request)))[0];
    let duplicate = ErrorCode::DUPLICATE_BROKER_REGISTRATION;
    assert_eq!(register(&registration(2, 5)), ErrorCode::NONE);
    assert_eq!(register(&registration(2, 6)), duplicate, "fast failover is off");
    connections.set_active(true);
    connections.on_accepted((BrokerId(2), 77));
    assert_eq!(register(&registration(2, 6)), duplicate);
    connections.on_closed(77);
    assert_eq!(
        register(&BrokerRegistrationRequest { log_dirs: vec![uuid(11)].into(), ..registration(2, 6) }),
        duplicate
    );
    assert_eq!(register(&registration(2, 6)), ErrorCode::NONE);
}
