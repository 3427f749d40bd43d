//! Produce to a partition that has followers.

use milena_acl::Caller;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use milena_protocol::messages::produce_response::ProduceResponse;
use milena_protocol::{ErrorCode, Message, Reader, Records, Request, Writer};
use milena_records::BatchBuilder;
use milena_replica::partition::{Leadership, Partition};
use milena_replica::replicas::Replicas;
use milena_replica::testing::image::{LISTENER, broker, image, topic as topic_records};
use milena_replica::testing::partitions::{EPOCH, follower_fetch, led_by, settings, topic};
use milena_types::{BrokerId, Offset};

use super::*;

const VERSION: i16 = 10;

/// Broker 1 leads `t-0`, which has the replicas 1 and 2, and a min ISR of 2.
fn leader() -> (Replicas, Arc<Partition>) {
    let replicas = topic(&[&[]]);
    let partition = Arc::clone(replicas.topics().partitions().next().unwrap());
    partition.set_settings(settings(&[("min.insync.replicas", "2")]));
    set_isr(&partition, &[1, 2]);
    (replicas, partition)
}

fn set_isr(partition: &Partition, isr: &[i32]) {
    let leadership = Leadership { replicas: vec![BrokerId(1), BrokerId(2)], ..led_by(1, EPOCH, isr) };
    partition.apply_leadership(&leadership).unwrap();
}

/// Appends one record.
fn produce(replicas: &Replicas, acks: i16) -> Plan {
    let mut builder = BatchBuilder::new();
    builder.push(0, None, Some(b"value"), &[]);
    let (batch, mut frame, mut plan) = (builder.build().unwrap(), Writer::new(), Plan::default());
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(&batch)) }];
    let topic_data = vec![TopicProduceData { name: "t".into(), partition_data, ..Default::default() }];
    ProduceRequest { acks, topic_data, ..Default::default() }.encode_request(&mut frame, 1, None, VERSION).unwrap();
    let frame = &mut frame.into_bytes()[4..];
    check::request(frame, &Caller::UNRESTRICTED, &GuardedTopics::all(&replicas.topics()), &mut plan).unwrap();
    assert!(append::append(&mut [frame], &mut plan, ValidationBudget::Short, 0, &mut RegistryView::default()));
    plan
}

fn outcome(plan: &mut Plan, is_late: bool) -> Option<ErrorCode> {
    plan.poll_complete(0, is_late).then(|| plan.parts[0].error)
}

#[test]
fn only_acks_all_waits_for_the_followers_and_only_until_its_timeout() {
    let (replicas, partition) = leader();
    let mut plans = [0, 1, -1, -1].map(|acks| produce(&replicas, acks));
    let done = Some(ErrorCode::NONE);
    assert_eq!(plans.each_mut().map(|plan| outcome(plan, false)), [done, done, None, None]);
    follower_fetch(&partition, 2, 3, 0);
    assert_eq!(
        plans.each_mut().map(|plan| outcome(plan, true)),
        [done, done, done, Some(ErrorCode::REQUEST_TIMED_OUT)]
    );
}

#[test]
fn under_min_isr_acks_all_fails_before_and_after_the_append_and_nothing_is_committed() {
    let (replicas, partition) = leader();
    let mut replicated = produce(&replicas, -1);
    follower_fetch(&partition, 2, 1, 0);
    set_isr(&partition, &[1]);
    assert_eq!(outcome(&mut replicated, false), Some(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND));
    assert_eq!(outcome(&mut produce(&replicas, -1), false), Some(ErrorCode::NOT_ENOUGH_REPLICAS));
    assert_eq!(outcome(&mut produce(&replicas, 1), false), Some(ErrorCode::NONE));
    assert_eq!((partition.high_watermark(), partition.log_end_offset()), (Offset(1), Offset(2)));
    partition.set_settings(settings(&[]));
    assert_eq!(partition.high_watermark(), Offset(2), "min.insync.replicas is 1 now");
}

#[test]
fn a_write_survives_a_new_epoch_of_the_same_leader() {
    let (replicas, partition) = leader();
    let mut plan = produce(&replicas, -1);
    partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
    assert_eq!(outcome(&mut plan, false), None);
    follower_fetch(&partition, 2, 1, 0);
    assert_eq!(outcome(&mut plan, false), Some(ErrorCode::NONE));
}

#[test]
fn a_deposed_leader_names_its_successor_to_waiting_and_new_requests() {
    let (replicas, partition) = leader();
    let waiting = produce(&replicas, -1);
    partition.apply_leadership(&led_by(2, EPOCH + 1, &[1, 2])).unwrap();
    let records = [broker(1, false), broker(2, false)].into_iter().chain(topic_records("t", 1, &[&[1, 2]]));
    let metadata = GuardedMetadata::new(MetadataCache::for_test(image(records), &[]));
    let (plans, replicas) = ([waiting, produce(&replicas, 1)], GuardedReplicas::new(Arc::new(replicas)));
    for mut plan in plans {
        assert_eq!(outcome(&mut plan, false), Some(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        let leaders = LeaderLookup {
            replicas: &replicas,
            metadata: &metadata,
            caller: &Caller::UNRESTRICTED,
            operation: Operation::Write,
            listener: LISTENER,
        };
        let out = milena_api::frame(|out| reply::put(&plan.requests[0], &plan, leaders, out)).unwrap();
        let response = ProduceResponse::decode(&mut Reader::new(&out.bytes[9..]), VERSION).unwrap();
        let hint = &response.responses[0].partition_responses[0].current_leader;
        assert_eq!((hint.leader_id, hint.leader_epoch, &*response.node_endpoints[0].host), (2, EPOCH + 1, "broker2"));
    }
}
