//! The controller over a real metadata log on a simulated disk.

mod voters;

use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use milena_config::{BrokerConfig, Settings};
use milena_io::{Fault, FaultKind, FileExt, OpenMode, SimClock, SimDisk, StepKind};
use milena_metadata::{MetadataVersion, Update, VersionedRecord, bootstrap_features, features};
use milena_protocol::messages::*;
use milena_protocol::{ErrorCode, Message, Reader, Uuid, Writer};
use milena_quorum::{MetadataLog, MetadataLogOptions, write_bootstrap_snapshot};
use milena_runtime::{Env, Fatal, block_on};
use milena_types::BrokerId;

use super::*;
use crate::quorum::{Quorum, Snapshots};

const DIR: &str = "/d";
const NOW: i64 = 1_796_068_410_000;

fn uuid(n: u8) -> Uuid {
    Uuid::from_bytes([n; 16])
}

fn config() -> BrokerConfig {
    let text = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://h:1,CONTROLLER://h:2\n\
                controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=h:2\n";
    let mut settings = Settings::new();
    settings.file(Path::new("server.properties"), text).unwrap();
    BrokerConfig::load(&settings).unwrap()
}

fn env(disk: &SimDisk) -> Env {
    milena_testkit::wait::arm_watchdog();

    Env::simulated(Arc::new(SimClock::new(NOW)), Arc::new(disk.clone()), 1)
}

fn formatted(seed: u64, release: Option<&str>) -> SimDisk {
    let disk = SimDisk::new(seed);
    let release = release.map(|name| MetadataVersion::from_name(name).unwrap());
    let records = bootstrap_features(release, &Default::default()).unwrap().into_iter().map(|(name, feature_level)| {
        VersionedRecord::new(FeatureLevelRecord { name: name.into(), feature_level }.into(), 0)
    });
    write_bootstrap_snapshot(&disk, Path::new(DIR), 0, None, records, NOW).unwrap();
    disk
}

fn open(env: &Env) -> Result<MetadataLog, QuorumError> {
    let mut options =
        MetadataLogOptions::new(DIR.into(), BrokerId(1), uuid(10), MetadataLogOptions::static_voter_ids([BrokerId(1)]));
    options.raft.endpoints = vec![milena_raft::VoterEndpoint { name: "CONTROLLER".into(), host: "h".into(), port: 2 }];
    MetadataLog::open(env.disk().clone(), options, NOW)
}

/// The driver of the process with the incarnation id `uuid(run)`.
fn start(env: &Env, run: u8) -> Result<Driver, QuorumError> {
    Driver::start(env.clone(), open(env)?, config(), "c".into(), uuid(run), true)
}

fn encoded<'a, M: Message<'a>>(message: &M) -> Request {
    let mut body = Writer::new();
    message.encode(&mut body, M::MAX_VERSION).unwrap();
    Request {
        key: ApiKey(M::API_KEY.unwrap()),
        version: M::MAX_VERSION,
        body: body.into_bytes().into(),
        sender: Sender::NODE,
    }
}

/// Decodes a response. It borrows from the bytes, so they are leaked.
fn decoded<R: Message<'static>>(body: Vec<u8>) -> R {
    R::decode(&mut Reader::new(body.leak()), R::MAX_VERSION).unwrap()
}

/// Runs one round, and returns its responses and updates.
fn round<R: Message<'static>>(
    driver: &mut Driver,
    requests: impl IntoIterator<Item = Request>,
) -> (Vec<R>, Vec<Update>) {
    let output = driver.run_round(requests.into_iter().map(|request| (request, oneshot::channel().0)));
    (output.responses.into_iter().map(|(_, response)| decoded(response.unwrap())).collect(), output.updates)
}

fn call<'a, R: Message<'static>>(driver: &mut Driver, request: &impl Message<'a>) -> R {
    round(driver, [encoded(request)]).0.remove(0)
}

fn registration(broker_id: i32, run: u8) -> BrokerRegistrationRequest<'static> {
    let features = features().iter().map(|feature| broker_registration_request::Feature {
        name: feature.name.into(),
        min_supported_version: feature.min,
        max_supported_version: feature.max,
    });
    let (cluster_id, incarnation_id, log_dirs) = ("c".into(), uuid(run), vec![uuid(10)].into());
    BrokerRegistrationRequest {
        broker_id,
        cluster_id,
        incarnation_id,
        features: features.collect(),
        log_dirs,
        ..Default::default()
    }
}

fn heartbeat(broker_id: i32, broker_epoch: i64) -> BrokerHeartbeatRequest<'static> {
    BrokerHeartbeatRequest { broker_id, broker_epoch, current_metadata_offset: i64::MAX, ..Default::default() }
}

/// Registers and unfences broker 1, and returns its epoch.
fn join(driver: &mut Driver, request: &BrokerRegistrationRequest<'_>) -> i64 {
    let epoch = call::<BrokerRegistrationResponse>(driver, request).broker_epoch;
    call::<BrokerHeartbeatResponse<'_>>(driver, &heartbeat(1, epoch));
    epoch
}

fn running(disk: &SimDisk) -> (Env, Driver) {
    let env = env(disk);
    let mut driver = start(&env, 1).unwrap();
    join(&mut driver, &registration(1, 1));
    (env, driver)
}

fn create_request(name: &str) -> Request {
    let topic = create_topics_request::CreatableTopic {
        name: name.into(),
        num_partitions: 2,
        replication_factor: 1,
        ..Default::default()
    };
    encoded(&CreateTopicsRequest { topics: vec![topic], ..Default::default() })
}

/// Creates topics in one round, and returns their error codes and the number of updates.
fn create(driver: &mut Driver, names: &[&str]) -> (Vec<ErrorCode>, usize) {
    let (responses, updates) = round::<CreateTopicsResponse<'_>>(driver, names.iter().map(|name| create_request(name)));
    (responses.iter().map(|response| ErrorCode(response.topics[0].error_code)).collect(), updates.len())
}

fn upgrade(driver: &mut Driver, feature: &str, max_version_level: i16) -> Vec<Update> {
    let feature = feature.into();
    let update = update_features_request::FeatureUpdateKey { feature, max_version_level, ..Default::default() };
    let request = UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() };
    let (responses, updates) = round::<UpdateFeaturesResponse<'_>>(driver, [encoded(&request)]);
    assert_eq!(responses[0].error_code, 0);
    updates
}

fn fail_once(disk: &SimDisk, kind: FaultKind, on: StepKind) {
    disk.fail(Fault { kind, on, path_contains: ".log".to_owned(), times: 1 });
}

#[test]
fn the_requests_of_a_round_share_one_write_and_fsync() {
    let disk = formatted(1, None);
    let (_, mut driver) = running(&disk);
    let mut steps = |names: &[&str]| {
        let before = disk.steps();
        assert_eq!(create(&mut driver, names), (vec![ErrorCode::NONE; names.len()], 1));
        disk.steps() - before
    };
    assert_eq!(steps(&["a"]), steps(&["b", "c", "d", "e"]));
}

#[test]
fn a_round_ends_after_its_items_although_they_yield_no_records() {
    let (_, mut driver) = running(&formatted(1, None));
    let topic = create_topics_request::CreatableTopic {
        name: "a".into(),
        num_partitions: 4000,
        replication_factor: 1,
        ..Default::default()
    };
    call::<CreateTopicsResponse<'_>>(&mut driver, &CreateTopicsRequest { topics: vec![topic], ..Default::default() });

    let elect_all = encoded(&ElectLeadersRequest { topic_partitions: None, election_type: 0, timeout_ms: 1 });
    let mut queue = std::iter::repeat_n(elect_all, 7);
    let served = [(); 3].map(|()| round::<ElectLeadersResponse<'_>>(&mut driver, &mut queue).0.len());
    assert_eq!(served, [3, 3, 1]);
}

#[test]
fn a_heartbeat_overtakes_the_queued_requests_of_clients() {
    let (_, driver) = running(&formatted(1, None));
    let (handle, mut queues) = ControllerHandle::new(&driver);
    for request in [create_request("a"), encoded(&heartbeat(1, 0))] {
        let sending = std::pin::pin!(send(&handle, request));
        assert!(sending.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }

    let keys = Vec::from_iter(std::iter::from_fn(|| queues.controller.try_recv()).map(|(request, _)| request.key));
    assert_eq!(keys, [ApiKey::BROKER_HEARTBEAT, ApiKey::CREATE_TOPICS]);
}

#[test]
fn a_full_disk_fails_the_round_but_not_the_controller() {
    let disk = formatted(1, None);
    let (env, mut driver) = running(&disk);
    fail_once(&disk, FaultKind::NoSpace, StepKind::Write);
    assert_eq!(create(&mut driver, &["a", "b"]), (vec![ErrorCode::KAFKA_STORAGE_ERROR; 2], 0));
    assert_eq!(create(&mut driver, &["a"]), (vec![ErrorCode::NONE], 1));
    assert_eq!(env.fatal().check(), Ok(()));
}

#[test]
fn a_failed_fsync_is_fatal_and_publishes_nothing() {
    let disk = formatted(1, None);
    let (env, mut driver) = running(&disk);
    fail_once(&disk, FaultKind::Io, StepKind::Sync);
    for _ in 0..2 {
        assert_eq!(create(&mut driver, &["a"]), (vec![ErrorCode::KAFKA_STORAGE_ERROR], 0));
    }
    assert_eq!(env.fatal().check(), Err(Fatal::Metadata { dir: DIR.into() }));
}

#[test]
fn records_too_large_for_a_batch_fail_only_their_request() {
    use alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let (_, mut driver) = running(&formatted(1, None));
    let resource = |name: usize| AlterConfigsResource {
        resource_type: 16,
        resource_name: name.to_string().into(),
        configs: vec![AlterableConfig { name: "metrics".into(), value: Some("m".repeat(30_000).into()) }],
    };
    let requests = [1, 300, 2].map(|count| {
        encoded(&AlterConfigsRequest { resources: (0..count).map(resource).collect(), validate_only: false })
    });
    // So large a request also ends its round.
    let mut queue = requests.into_iter();
    let responses = [(); 2].map(|()| round::<AlterConfigsResponse<'_>>(&mut driver, &mut queue).0).concat();
    let codes: Vec<_> = responses.iter().map(|response| ErrorCode(response.responses[0].error_code)).collect();
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::NONE]);
}

#[test]
fn the_controller_registers_once_the_metadata_version_allows_it() {
    let (_, mut driver) = running(&formatted(1, Some("3.5")));
    assert!(driver.image().cluster().controller(BrokerId(1)).is_none());
    let updates = upgrade(&mut driver, "metadata.version", 21);
    let registered = updates.last().unwrap().loaded.image.cluster().controller(BrokerId(1)).unwrap();
    assert_eq!((registered.incarnation_id, registered.listeners[0].port), (uuid(1), 2));
}

#[test]
fn a_kraft_version_upgrade_is_published_and_records_the_voter() {
    let (_, mut driver) = running(&formatted(1, None));
    let last = upgrade(&mut driver, "kraft.version", 1).pop().unwrap();
    let partitions = vec![describe_quorum_request::PartitionData { partition_index: 0 }];
    let topics = vec![describe_quorum_request::TopicData { topic_name: "__cluster_metadata".into(), partitions }];
    let quorum: DescribeQuorumResponse<'_> = call(&mut driver, &DescribeQuorumRequest { topics });
    let partition = &quorum.topics[0].partitions[0];
    assert_eq!((last.kraft_version, last.loaded.image.provenance().end_offset().0), (1, partition.high_watermark));
    assert_eq!((partition.current_voters[0].replica_directory_id, quorum.nodes[0].listeners[0].port), (uuid(10), 2));
    assert_eq!(create(&mut driver, &["a"]).0, [ErrorCode::NONE]);
}

#[test]
fn partitions_come_online_after_kafkas_clean_stop() {
    let env = env(&SimDisk::new(1));
    let dir = Path::new(DIR).join("__cluster_metadata-0");
    env.disk().create_dir_all(&dir).unwrap();
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../quorum/tests/data/kafka")).unwrap() {
        let (path, mut bytes) = (entry.unwrap().path(), Vec::new());
        flate2::read::GzDecoder::new(std::fs::File::open(&path).unwrap()).read_to_end(&mut bytes).unwrap();
        let file = env.disk().open(&dir.join(path.file_stem().unwrap()), OpenMode::Create).unwrap();
        file.write_at(&bytes, 0).unwrap();
    }
    let mut driver = start(&env, 1).unwrap();
    let log_dirs = driver.image().cluster().broker(BrokerId(1)).unwrap().directories.clone().into();
    let request = BrokerRegistrationRequest { log_dirs, previous_broker_epoch: 153, ..registration(1, 1) };
    assert_eq!(join(&mut driver, &request), 182, "after the leader change and the controller's registration");
    let partitions: Vec<_> = driver.image().topics().iter().flat_map(|topic| &topic.partitions).collect();
    assert_eq!(partitions.len(), 6);
    for partition in partitions {
        assert_eq!(
            (partition.leader, &partition.isr[..], partition.eligible_leader_replicas.len()),
            (Some(BrokerId(1)), &[BrokerId(1)][..], 0)
        );
    }
}

/// One run of a node: start, create topics, shut down. Collects the acknowledged topics.
fn run_node(disk: &SimDisk, run: u8, acknowledged: &mut Vec<String>) -> Result<(), QuorumError> {
    let mut driver = start(&env(disk), run)?;
    let epoch = join(&mut driver, &registration(1, run));
    for round in 0..2 {
        let names = ["a", "b"].map(|name| format!("{name}-{run}-{round}"));
        let (codes, _) = create(&mut driver, &names.each_ref().map(String::as_str));
        acknowledged
            .extend(names.into_iter().zip(codes).filter(|(_, code)| *code == ErrorCode::NONE).map(|(name, _)| name));
    }
    for _ in 0..2 {
        call::<BrokerHeartbeatResponse<'_>>(
            &mut driver,
            &BrokerHeartbeatRequest { want_shut_down: true, ..heartbeat(1, epoch) },
        );
    }
    driver.stop()
}

#[test]
fn no_acknowledged_topic_is_lost_by_a_crash_at_any_step() {
    for step in 1.. {
        let (disk, mut acknowledged) = (formatted(step, None), Vec::new());
        disk.crash_at(Some(disk.steps() + step));
        let finished = (1..=2).all(|run| run_node(&disk, run, &mut acknowledged).is_ok());
        if !disk.has_crashed() {
            assert!(finished && acknowledged.len() == 8 && step > 50, "{step} crash points");
            break;
        }
        disk.crash_at(None);
        disk.restart();
        let mut driver = start(&env(&disk), 3).unwrap_or_else(|error| panic!("crash at step {step}: {error}"));
        join(&mut driver, &registration(1, 3));
        let topics = driver.image().topics();
        assert!(acknowledged.iter().all(|name| topics.get(name).is_some()), "crash at step {step}");
        let leaders = |topic: &milena_metadata::Topic| topic.partitions.iter().map(|p| p.leader).collect::<Vec<_>>();
        assert!(topics.iter().all(|topic| leaders(topic) == [Some(BrokerId(1)); 2]), "crash at step {step}");
    }
}

async fn send(handle: &ControllerHandle, request: Request) -> Result<Vec<u8>, ControllerError> {
    handle.request(request.key, request.version, request.body, request.sender).await
}

#[test]
fn the_task_publishes_before_it_responds_and_fences_a_silent_broker() {
    block_on(|| async {
        let clock = Arc::new(SimClock::new(NOW));
        let env = Env::simulated(clock.clone(), Arc::new(formatted(1, None)), 1);
        tokio::time::pause();
        let (controller, mut updates) =
            Quorum::start(&env, open(&env).unwrap(), config(), "c".into(), uuid(1), true, None).unwrap();
        let image = updates.try_recv().unwrap().loaded.image;
        assert!(image.cluster().controller(BrokerId(1)).is_some() && updates.is_empty());
        let handle = controller.controller();
        let is_fenced = |update: Update| update.loaded.image.cluster().broker(BrokerId(2)).unwrap().fenced;
        let registered: BrokerRegistrationResponse =
            decoded(send(&handle, encoded(&registration(2, 7))).await.unwrap());
        assert!(is_fenced(updates.try_recv().unwrap()));
        send(&handle, encoded(&heartbeat(2, registered.broker_epoch))).await.unwrap();
        assert!(!is_fenced(updates.try_recv().unwrap()));
        clock.advance(Duration::from_secs(9));
        assert!(is_fenced(updates.recv().await.unwrap()));

        drop(updates);
        send(&handle, encoded(&heartbeat(2, registered.broker_epoch))).await.unwrap();
        let malformed = handle.request(ApiKey::CREATE_TOPICS, 7, [0x7f].into(), Sender::NODE).await;
        assert!(matches!(malformed, Err(ControllerError::Decode(_))));
        controller.stop().await.unwrap();
        assert_eq!(send(&handle, create_request("a")).await, Err(ControllerError::Stopped));
    });
}

#[test]
fn a_failed_snapshot_is_retried_after_a_backoff() {
    let (disk, clock) = (formatted(1, None), Arc::new(SimClock::new(NOW)));
    let env = Env::simulated(clock.clone(), Arc::new(disk.clone()), 1);
    let (mut driver, mut snapshots) = (start(&env, 1).unwrap(), Snapshots::new(&env));
    disk.fail(Fault {
        kind: FaultKind::NoSpace,
        on: StepKind::Create,
        path_contains: ".checkpoint".into(),
        times: u64::MAX,
    });
    let mut attempts_after = |seconds| {
        let steps = disk.steps();
        clock.advance(Duration::from_secs(seconds));
        snapshots.take_if_due(driver.log_mut());
        disk.steps() > steps
    };
    assert_eq!([7200, 59, 1].map(&mut attempts_after), [true, false, true]);
}
