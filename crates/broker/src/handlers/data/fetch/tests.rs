//! Fetches of a replicated topic, from the encoded request to the decoded response.

mod isolation;

use milena_acl::Authorizer;
use milena_api::OwnedRequest;
use milena_net::Outgoing;
use milena_replica::partition::Deletion;
use std::pin::pin;
use std::task::{Context, Waker};

use milena_api::Session;
use milena_config::effect::RACK_AWARE_SELECTOR;
use milena_io::{SimClock, SimDisk};
use milena_isr::Leadership;
use milena_memory::Budget;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ReplicaState};
use milena_protocol::messages::fetch_response::FetchResponse;
use milena_protocol::{ErrorCode, Message, MetadataRecord, Reader, Request, Writer};
use milena_replica::partition::Partition;
use milena_replica::replicas::Replicas;
use milena_replica::testing::image::{self, LISTENER};
use milena_replica::testing::partitions::{EPOCH, append, led_by, settings, topic, topic_on};
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

use super::*;

const VERSION: i16 = 17;
/// The epoch of every broker in the image.
const BROKER_EPOCH: i64 = 5;

/// Broker 1 of three, each in the rack that is named after it. Topic `t` is in the image with one partition.
pub(super) fn state(replicas: Replicas, overrides: &[&str]) -> Arc<FetchState> {
    milena_testkit::wait::arm_watchdog();

    let in_rack = |id: i32| match image::broker(id, false) {
        MetadataRecord::RegisterBroker(mut broker) => {
            broker.rack = Some(id.to_string().into());
            MetadataRecord::RegisterBroker(broker)
        }
        other => other,
    };
    let image = image::image((1..=3).map(in_rack).chain(image::topic("t", 1, &[&[1, 2, 3]])));
    let env = Env::real().with_memory(Budget::new(Some(128 << 20)));
    Arc::new(FetchState {
        replicas: GuardedReplicas::new(Arc::new(replicas)),
        metadata: GuardedMetadata::new(MetadataCache::for_test(image, overrides)),
        sessions: FetchSessions::new(10, SESSION_EVICTION, env.memory(Use::FetchSessions), 0),
        tail_budget: TailBudget::new(1 << 20),
        _tail_memory: env.memory(Use::LogTails).empty(),
        responses: env.memory(Use::Responses).clone(),
        isr_changes: Arc::default(),
        failover: Arc::default(),
        quota: ReplicationQuota::default(),
        clock: Arc::clone(env.clock()),
        readers: env.pool("reader", 1),
        replica_readers: env.pool("replica-reader", 1),
        remote: RemoteReader::default(),
    })
}

/// Leads `count` empty partitions with the replicas 1, 2 and 3.
fn leader(count: usize, isr: &[i32], overrides: &[&str]) -> (Arc<FetchState>, Vec<Arc<Partition>>) {
    let state = state(topic(&vec![&[][..]; count]), overrides);
    let partitions: Vec<_> = state.replicas.unguarded().topics().partitions().cloned().collect();
    let leadership = Leadership { replicas: [1, 2, 3].map(BrokerId).into(), ..led_by(1, EPOCH, isr) };
    partitions.iter().for_each(|partition| partition.apply_leadership(&leadership).unwrap());
    (state, partitions)
}

/// A sessionless request of broker `replica_id`, or of a consumer, for the first partitions at these offsets.
fn request(replica_id: i32, offsets: &[i64]) -> FetchRequest<'static> {
    let partitions = (0..).zip(offsets).map(|(partition, &fetch_offset)| FetchPartition {
        partition,
        current_leader_epoch: EPOCH,
        fetch_offset,
        log_start_offset: 0,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    });
    FetchRequest {
        replica_state: ReplicaState { replica_id, replica_epoch: if replica_id < 0 { -1 } else { BROKER_EPOCH } },
        max_wait_ms: 60_000,
        min_bytes: 1,
        topics: vec![FetchTopic { topic_id: image::id(1), partitions: partitions.collect(), ..Default::default() }],
        ..Default::default()
    }
}

fn opened(state: &FetchState, request: &FetchRequest<'_>) -> Fetch {
    opened_under(None, state, request)
}

fn opened_under(authorizer: Option<&Arc<Authorizer>>, state: &FetchState, request: &FetchRequest<'_>) -> Fetch {
    let (address, mut frame) = (([127, 0, 0, 1], 1).into(), Writer::new());
    let peer = milena_net::Peer { id: 0, listener: LISTENER.into(), local: address, remote: address, reactor: 0 };
    request.encode_request(&mut frame, 1, None, VERSION).unwrap();
    let session = Arc::new(Session::new(peer, None, authorizer.cloned()));
    open(&OwnedRequest::from_frame(frame.into_bytes()[4..].to_vec(), session).unwrap().call(), state).unwrap()
}

/// The response as it is now, without waiting.
fn respond(state: &FetchState, fetch: &Fetch) -> FetchResponse<'static> {
    let mut out = Outgoing::new();
    reply::respond(fetch, &mut read::read(fetch, read::ReadSource::Disk), state, &mut out).unwrap();
    FetchResponse::decode(&mut Reader::new(&out.bytes.to_vec().leak()[9..]), VERSION).unwrap()
}

fn send(state: &FetchState, request: &FetchRequest<'_>) -> FetchResponse<'static> {
    respond(state, &opened(state, request))
}

/// The first partition's error, its high watermark, and whether it has records.
fn summary(state: &FetchState, request: &FetchRequest<'_>) -> (ErrorCode, i64, bool) {
    let response = send(state, request);
    let data = &response.responses[0].partitions[0];
    (ErrorCode(data.error_code), data.high_watermark, data.records.as_ref().is_some_and(|it| !it.is_empty()))
}

#[test]
fn followers_read_to_the_log_end_and_their_next_fetches_commit() {
    let (state, partitions) = leader(1, &[1, 2, 3], &[]);
    let ticket = append(&partitions[0], &[1, 2]);
    assert_eq!(summary(&state, &request(2, &[0])), (ErrorCode::NONE, 0, true));
    assert_eq!(summary(&state, &request(2, &[2])), (ErrorCode::NONE, 0, false));
    assert_eq!(summary(&state, &request(-1, &[0])), (ErrorCode::NONE, 0, false));
    assert_eq!((partitions[0].write_status(ticket), partitions[0].commit_status(ticket)), (Some(Ok(())), None));
    assert_eq!(summary(&state, &request(3, &[2])), (ErrorCode::NONE, 2, false));
    assert_eq!(summary(&state, &request(-1, &[0])), (ErrorCode::NONE, 2, true));
    assert_eq!(partitions[0].commit_status(ticket), Some(Ok(())));
}

#[test]
fn after_a_followers_first_fetch_no_small_batch_is_read_back() {
    let disk = Arc::new(SimDisk::new(0));
    let state = state(topic_on(&disk, &[&[]]), &[]);
    let partition = Arc::clone(state.replicas.unguarded().topics().partitions().next().unwrap());
    partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
    for (offset, reads) in [(0, 2), (1, 0), (2, 0)] {
        append(&partition, &[offset]);
        let before = disk.reads();
        let replicated = send(&state, &request(2, &[offset])).responses[0].partitions[0].records.unwrap();
        assert_eq!(milena_records::Batch::parse(replicated.bytes()).unwrap().base_offset(), offset);
        send(&state, &request(2, &[offset + 1]));
        assert_eq!(send(&state, &request(-1, &[offset])).responses[0].partitions[0].records, Some(replicated));
        assert_eq!(disk.reads() - before, reads);
    }
}

#[test]
fn a_fetch_waits_without_a_read_only_if_the_read_would_not_complete_it() {
    let changes: [fn(&mut FetchRequest<'_>, &Arc<Partition>); 12] = [
        |_, _| {},
        |it, _| it.min_bytes = 0,
        |it, _| it.max_wait_ms = 0,
        |it, _| it.session_epoch = 7,
        |it, _| it.replica_state.replica_epoch -= 1,
        |it, _| it.topics[0].partitions[0].fetch_offset = 9,
        |it, _| it.topics[0].partitions[0].current_leader_epoch -= 1,
        |it, _| it.topics[0].partitions[0].last_fetched_epoch = EPOCH - 1,
        |_, partition| _ = append(partition, &[3]),
        |_, partition| partition.retire(),
        |_, partition| partition.resign(partition.leader_epoch()),
        |_, partition| _ = partition.advance_start(Offset(1), Deletion::Expired).unwrap(),
    ];
    for (number, change) in changes.iter().enumerate() {
        let (state, partitions) = leader(1, &[1, 2], &[]);
        append(&partitions[0], &[1, 2]);
        let session_id = send(&state, &FetchRequest { session_epoch: 0, ..request(2, &[2]) }).session_id;
        let mut request = FetchRequest { session_id, session_epoch: 1, ..request(2, &[2]) };
        change(&mut request, &partitions[0]);
        let fetch = opened(&state, &request);
        assert_eq!(read::must_wait(&fetch), number == 0, "change {number}");
        assert_eq!(read::read(&fetch, read::ReadSource::Memory).is_complete(&fetch), number > 0, "change {number}");
    }
}

#[test]
fn a_stale_unknown_or_diverging_follower_commits_nothing() {
    let (state, partitions) = leader(1, &[1, 2], &[]);
    append(&partitions[0], &[1, 2]);
    let with = |change: fn(&mut FetchRequest<'_>)| {
        let mut request = request(2, &[2]);
        change(&mut request);
        let response = send(&state, &request);
        let data = &response.responses[0].partitions[0];
        assert_eq!(partitions[0].high_watermark(), Offset(0));
        (ErrorCode(data.error_code), data.diverging_epoch.end_offset)
    };
    assert_eq!(with(|it| it.replica_state.replica_epoch -= 1), (ErrorCode::NOT_LEADER_OR_FOLLOWER, -1));
    assert_eq!(with(|it| it.replica_state.replica_id = 9), (ErrorCode::UNKNOWN_LEADER_EPOCH, -1));
    assert_eq!(with(|it| it.topics[0].partitions[0].current_leader_epoch -= 1), (ErrorCode::FENCED_LEADER_EPOCH, -1));
    assert_eq!(with(|it| it.topics[0].partitions[0].fetch_offset = 3), (ErrorCode::OFFSET_OUT_OF_RANGE, -1));
    assert_eq!(with(|it| it.topics[0].partitions[0].last_fetched_epoch = EPOCH - 1), (ErrorCode::NONE, 0));
}

#[test]
fn a_follower_serves_consumers_and_names_the_leader() {
    let (state, partitions) = leader(1, &[1], &[]);
    append(&partitions[0], &[1]);
    partitions[0].apply_leadership(&led_by(2, EPOCH + 1, &[1, 2])).unwrap();
    let [mut consumer, mut follower] = [-1, 3].map(|id| request(id, &[0]));
    consumer.topics[0].partitions[0].current_leader_epoch += 1;
    follower.topics[0].partitions[0].current_leader_epoch += 1;
    assert_eq!(summary(&state, &consumer), (ErrorCode::NONE, 1, true));
    consumer.topics[0].partitions[0].current_leader_epoch -= 1;
    let errors = [ErrorCode::FENCED_LEADER_EPOCH, ErrorCode::NOT_LEADER_OR_FOLLOWER];
    for ((request, error), expected) in [consumer, follower].iter().zip(errors).zip([vec![(2, "broker2")], vec![]]) {
        let response = send(&state, request);
        let data = &response.responses[0].partitions[0];
        let (leader, endpoints) = (&data.current_leader, response.node_endpoints.iter());
        assert_eq!((ErrorCode(data.error_code), leader.leader_id, leader.leader_epoch), (error, 2, EPOCH + 1));
        assert_eq!(endpoints.map(|it| (it.node_id, &*it.host)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn the_rack_aware_selector_sends_a_consumer_to_the_in_sync_follower_in_its_rack() {
    let selector = format!("replica.selector.class={RACK_AWARE_SELECTOR}");
    for (overrides, expected) in [(&[&*selector, "broker.rack=1"][..], [-1, 2, -1, -1]), (&[], [-1; 4])] {
        let (state, partitions) = leader(1, &[1, 2], overrides);
        append(&partitions[0], &[1]);
        send(&state, &request(2, &[1]));
        send(&state, &request(3, &[0]));
        let preferred = |rack: &'static str| {
            let fetch = opened(&state, &FetchRequest { rack_id: rack.into(), ..request(-1, &[0]) });
            assert!(read::read(&fetch, read::ReadSource::Memory).is_complete(&fetch));
            respond(&state, &fetch).responses[0].partitions[0].preferred_read_replica
        };
        assert_eq!(["1", "2", "3", ""].map(preferred), expected);
    }
}

#[test]
fn only_a_follower_outside_the_isr_is_throttled() {
    let (state, partitions) = leader(1, &[1, 2], &[]);
    partitions[0].set_settings(settings(&[("leader.replication.throttled.replicas", "0:1")]));
    let broker = [("leader.replication.throttled.rate".to_owned(), "1".to_owned())].into();
    let dynamic = milena_config::broker::DynamicConfig { broker, ..Default::default() };
    state.metadata.unguarded().live_config().store(Arc::new(state.metadata.config().with_dynamic(dynamic).0));
    append(&partitions[0], &[1]);
    send(&state, &request(2, &[1]));
    let has_records = |id| summary(&state, &request(id, &[0])).2;
    assert_eq!([3, 3, 2].map(has_records), [true, false, true]);
    partitions[0].set_settings(settings(&[("leader.replication.throttled.replicas", "0:2,1:1")]));
    assert!(has_records(3));
}

#[test]
fn beside_a_busy_partition_an_unchanged_one_is_recorded_at_intervals_unless_it_is_out_of_sync() {
    let (mut state, partitions) = leader(3, &[1, 2], &[]);
    let without_follower = Leadership { replicas: [1, 2].map(BrokerId).into(), ..led_by(1, EPOCH, &[1]) };
    partitions[2].apply_leadership(&without_follower).unwrap();
    let clock = Arc::new(SimClock::new(0));
    Arc::get_mut(&mut state).unwrap().clock = clock.clone();
    let session_id = send(&state, &FetchRequest { session_epoch: 0, ..request(2, &[0; 3]) }).session_id;
    let rounds: [(&[i64], _); 5] =
        [(&[0], [20, 20, 20]), (&[0], [40, 20, 40]), (&[0], [60; 3]), (&[0], [80, 60, 80]), (&[], [100; 3])];
    for (session_epoch, (offsets, expected_ms)) in (1..).zip(rounds) {
        clock.advance(Duration::from_millis(20));
        send(&state, &FetchRequest { session_id, session_epoch, ..request(2, offsets) });
        let recorded_ms = [0, 1, 2].map(|at| partitions[at].last_fetch_time(&[BrokerId(2)]).unwrap().as_millis());
        assert_eq!(recorded_ms, expected_ms);
    }
}

#[test]
fn a_new_session_parks_idle_partitions_in_its_second_round_unless_they_are_out_of_sync() {
    for (follower, unparked) in [(2, 0), (3, 20)] {
        let (state, _) = leader(20, &[1, 2], &[]);
        let session_id = send(&state, &FetchRequest { session_epoch: 0, ..request(follower, &[0; 20]) }).session_id;
        for session_epoch in 1..=10 {
            let fetch = opened(&state, &FetchRequest { session_id, session_epoch, ..request(follower, &[]) });
            respond(&state, &fetch);
            assert_eq!(fetch.partitions.lock().slots().len(), unparked);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn idle_partitions_leave_the_rounds_of_a_session_until_they_change() {
    let (state, partitions) = leader(100, &[1, 2], &[]);
    let session_id = send(&state, &FetchRequest { session_epoch: 0, ..request(2, &[0; 100]) }).session_id;
    let mut epochs = 1..;
    let mut next = |offsets| {
        opened(&state, &FetchRequest { session_id, session_epoch: epochs.next().unwrap(), ..request(2, offsets) })
    };
    let active = |fetch: &Fetch| fetch.partitions.lock().slots().iter().map(|slot| slot.index).collect::<Vec<_>>();
    (0..8).for_each(|_| assert!(respond(&state, &next(&[])).responses.is_empty()));
    let fetch = next(&[]);
    assert_eq!((active(&fetch), fetch.partitions.lock().len()), (vec![], 100));

    let mut waiting = pin!(wait::respond_later(fetch, Arc::clone(&state)));
    let mut is_ready = || waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
    assert!(!is_ready());
    append(&partitions[0], &[1]);
    assert!(is_ready());
    assert_eq!((active(&next(&[1, 0])), partitions[0].high_watermark()), (vec![0, 1], Offset(1)));

    partitions[7].apply_leadership(&led_by(2, EPOCH + 1, &[2])).unwrap();
    let response = respond(&state, &next(&[]));
    let listed = response.responses[0].partitions.iter().map(|it| (it.partition_index, ErrorCode(it.error_code)));
    assert_eq!(listed.collect::<Vec<_>>(), [(0, ErrorCode::NONE), (7, ErrorCode::FENCED_LEADER_EPOCH)]);
}

#[tokio::test(start_paused = true)]
async fn a_parked_partition_wakes_the_newest_of_two_waiting_requests() {
    let (state, partitions) = leader(20, &[1, 2], &[]);
    let session_id = send(&state, &FetchRequest { session_epoch: 0, ..request(2, &[0; 20]) }).session_id;
    let next = |session_epoch| opened(&state, &FetchRequest { session_id, session_epoch, ..request(2, &[]) });
    (1..=8).for_each(|epoch| drop(respond(&state, &next(epoch))));
    let mut waiting = [9, 10].map(|epoch| Box::pin(wait::respond_later(next(epoch), Arc::clone(&state))));
    let mut poll = || waiting.each_mut().map(|it| it.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
    assert_eq!(poll(), [false, false]);
    append(&partitions[0], &[1]);
    assert_eq!(poll(), [false, true]);
}

#[test]
fn the_epoch_of_a_mirrors_source_diverges_only_for_a_follower() {
    let (state, partitions) = leader(1, &[1], &[]);
    append(&partitions[0], &[1, 2]);
    partitions[0].set_settings(settings(&[("milena.mirror", "copying mirror=m foreign=0..3 cluster=c")]));
    let diverging = |replica_id| {
        let mut request = request(replica_id, &[1]);
        request.topics[0].partitions[0].last_fetched_epoch = 1;
        send(&state, &request).responses[0].partitions[0].diverging_epoch.end_offset
    };
    assert_eq!([-1, 2].map(diverging), [-1, 0]);
}

#[test]
fn only_a_consumer_may_be_ahead_of_a_mirror_until_its_promotion() {
    let (state, partitions) = leader(1, &[1], &[]);
    for (mirror, replica_id, offset, expected) in [
        ("following", -1, 5, ErrorCode::NONE),
        ("promoting", -1, 5, ErrorCode::NONE),
        ("following", -1, -5, ErrorCode::OFFSET_OUT_OF_RANGE),
        ("following", 2, 5, ErrorCode::OFFSET_OUT_OF_RANGE),
        ("promoted", -1, 5, ErrorCode::OFFSET_OUT_OF_RANGE),
        ("frozen", -1, 5, ErrorCode::OFFSET_OUT_OF_RANGE),
    ] {
        partitions[0].set_settings(settings(&[("milena.mirror", mirror)]));
        let response = send(&state, &request(replica_id, &[offset]));
        assert_eq!(ErrorCode(response.responses[0].partitions[0].error_code), expected, "{mirror}");
    }
}

#[test]
fn only_followers_and_milenas_own_client_get_the_fillers_of_a_copy() {
    const COPY_EPOCH: i32 = 100_000;
    let (state, partitions) = leader(1, &[1], &[]);
    let partition = &partitions[0];
    append(partition, &[1, 2]);
    partition.set_settings(settings(&[("milena.mirror", "copying mirror=m foreign=4..100000 cluster=c")]));
    let leadership = Leadership { replicas: [1, 2, 3].map(BrokerId).into(), ..led_by(1, COPY_EPOCH, &[1]) };
    partition.apply_leadership(&leadership).unwrap();
    let (epoch, mut fillers) = (partition.leader_epoch(), Vec::new());
    milena_replica::partition::push_fillers(&mut fillers, Offset(2)..Offset(100), epoch);
    partition.mirror_writer().append(&fillers, epoch, Offset(2), None, 0).unwrap();

    // The base offset and the record count of each batch.
    let batches = |replica_id, software: &str, offset| {
        let mut request = request(replica_id, &[offset]);
        request.topics[0].partitions[0].current_leader_epoch = COPY_EPOCH;
        let fetch = opened(&state, &request);
        fetch.client.software.set([software.into(), "1".into()]).unwrap();
        let response = respond(&state, &fetch);
        let Some(milena_protocol::Records::Bytes(bytes)) = response.responses[0].partitions[0].records else {
            panic!()
        };
        Vec::from_iter(milena_records::batches(bytes).flatten().map(|batch| (batch.base_offset(), batch.count())))
    };
    assert_eq!(batches(-1, "kafka-go", 0), [(0, 2)]);
    assert_eq!(batches(-1, "kafka-go", 2), [(99, 1)]);
    assert_eq!(batches(-1, "milena", 0), [(0, 2), (2, 0)]);
    assert_eq!(batches(2, "kafka", 0), [(0, 2), (2, 0)]);
}
