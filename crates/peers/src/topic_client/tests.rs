use std::time::Duration;

use futures_util::FutureExt;
use milena_io::SimDisk;
use milena_protocol::Records;
use milena_protocol::messages::fetch_response::{EpochEndOffset, FetchableTopicResponse, PartitionData};
use milena_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use milena_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use milena_protocol::messages::{
    FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse, ProduceRequest, ProduceResponse,
};
use milena_records::{BatchBuilder, batches};
use milena_replica::testing::image::{broker, id, image};
use milena_replica::testing::partitions::{self, EPOCH, NODE, follower_fetch, led_by};
use milena_types::Offset;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use super::OffsetSpec::{Earliest, Latest};
use super::Requester::{Consumer, Debugging};
use super::*;
use crate::testing::{PausedClock, Peers, ReceivedRequest};

const PEER: BrokerId = BrokerId(2);
const OLD_PEER: BrokerId = BrokerId(3);

/// Gives a test a direct client, its partition `t-0` with two batches of one record, and the requests to other brokers.
/// The client's own broker has no address.
fn run(test: impl AsyncFnOnce(&TopicClient, Arc<Partition>, mpsc::UnboundedReceiver<ReceivedRequest>)) {
    milena_testkit::wait::arm_watchdog();

    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build_local(LocalOptions::default());
    runtime.unwrap().block_on(async {
        let (sender, requests) = mpsc::unbounded_channel();
        let env = Env::simulated(Arc::new(PausedClock(Instant::now())), Arc::new(SimDisk::new(0)), 0)
            .with_connector(Arc::new(Peers([sender.clone(), sender])));
        let metadata = MetadataCache::for_test(image([2, 3].map(|id| broker(id, false))), &[]);
        let replicas = Arc::new(partitions::topic(&[&[&[1], &[2]]]));
        let partition = named(0).replica(&replicas).unwrap();
        let client = TopicClient::new(&env, &metadata, "test", Route::Direct(replicas));
        tokio::select! {
            biased;
            done = timeout(Duration::from_secs(3600), test(&client, partition, requests)) => done.unwrap(),
            () = client.serve() => unreachable!(),
        }
    });
}

fn named(index: i32) -> PartitionRef {
    PartitionRef::named("t", index)
}

fn in_epoch(epoch: i32) -> PartitionRef {
    PartitionRef { topic_id: Some(id(1)), leader_epoch: Some(LeaderEpoch(epoch)), ..named(0) }
}

fn code<T>(result: Result<T, RpcError>) -> Result<T, ErrorCode> {
    result.map_err(|error| if let RpcError::Code(code) = error { code } else { panic!("{error}") })
}

fn batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.push(0, None, Some(b"value"), &[]);
    builder.build().unwrap()
}

fn fetch(epoch: i32, offset: i64, end: Option<i64>) -> Fetch {
    let positions = vec![FetchPosition {
        index: 0,
        leader_epoch: LeaderEpoch(epoch),
        offset: Offset(offset),
        last_epoch: Some(LeaderEpoch(EPOCH)),
        end: end.map(Offset),
    }];
    Fetch { topic_id: id(1), positions, max_wait: Duration::ZERO, max_bytes: 1 << 20, max_partition_bytes: 1 << 20 }
}

fn produced(error: ErrorCode) -> ProduceResponse<'static> {
    let partition_responses = vec![PartitionProduceResponse { error_code: error.0, ..Default::default() }];
    let responses = vec![TopicProduceResponse { partition_responses, ..Default::default() }];
    ProduceResponse { responses, ..Default::default() }
}

#[test]
fn only_the_direct_route_bypasses_the_listener() {
    run(async |direct, _, _| {
        assert_eq!(direct.queue_offset(NODE, Consumer, Earliest, named(0)).await.unwrap(), Ok(Offset(0)));
        assert_eq!(direct.queue_append(NODE, named(0), batch()).await, Ok(()));
        assert_eq!(direct.local_high_watermark(&named(0)), Some(Offset(3)));
        let client = TopicClient::new(&direct.env, &direct.metadata, "test", Route::Listener);
        assert_eq!(code(client.append(NODE, &named(0), &batch()).await), Err(ErrorCode::BROKER_NOT_AVAILABLE));
        assert_eq!(client.local_high_watermark(&named(0)), None);
    });
}

#[test]
fn a_direct_offset_checks_the_epoch_the_role_and_a_stale_high_watermark() {
    run(async |client, partition, _| {
        let latest = async |requester, partition| code(client.offset(NODE, requester, Latest, partition).await);
        partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
        partitions::append(&partition, &[3]);
        assert_eq!(latest(Consumer, in_epoch(EPOCH + 1)).await, Ok(Offset(2)));
        assert_eq!(latest(Consumer, in_epoch(EPOCH)).await, Err(ErrorCode::FENCED_LEADER_EPOCH));

        partition.apply_leadership(&led_by(2, EPOCH + 2, &[1, 2])).unwrap();
        assert_eq!(latest(Consumer, named(0)).await, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        assert_eq!(latest(Debugging, in_epoch(EPOCH + 2)).await, Ok(Offset(3)));
        assert_eq!(latest(Debugging, in_epoch(EPOCH + 1)).await, Err(ErrorCode::FENCED_LEADER_EPOCH));

        partition.apply_leadership(&led_by(1, EPOCH + 3, &[1, 2])).unwrap();
        assert_eq!(latest(Consumer, in_epoch(EPOCH + 3)).await, Err(ErrorCode::OFFSET_NOT_AVAILABLE));
        assert_eq!(latest(Consumer, named(0)).await, Ok(Offset(2)));
    });
}

#[test]
fn queued_offsets_share_a_request_that_has_each_partition_once() {
    run(async |client, _, mut requests| {
        let pending = [1, 0, 1, 2].map(|index| client.queue_offset(PEER, Consumer, Latest, named(index)));
        let request = requests.recv().await.unwrap();
        let decoded: ListOffsetsRequest<'_> = request.decode();
        assert_eq!(decoded.replica_id, -1);
        assert_eq!(Vec::from_iter(decoded.topics[0].partitions.iter().map(|it| it.partition_index)), [0, 1, 2]);
        let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        let partitions = vec![
            ListOffsetsPartitionResponse { partition_index: 0, error_code: denied.0, ..Default::default() },
            ListOffsetsPartitionResponse { partition_index: 1, offset: 7, ..Default::default() },
        ];
        let topics = vec![ListOffsetsTopicResponse { name: "t".into(), partitions }];
        request.respond(&ListOffsetsResponse { topics, ..Default::default() });
        let results = futures_util::future::try_join_all(pending).await.unwrap();
        assert_eq!(results, [Ok(Offset(7)), Err(denied), Ok(Offset(7)), Err(ErrorCode::NETWORK_EXCEPTION)]);
    });
}

#[test]
fn a_direct_fetch_stops_at_the_end_and_notices_divergence() {
    run(async |client, partition, _| {
        let count = async |fetch| {
            client.fetch(NODE, &fetch).await.unwrap().remove(0).records.map(|records| batches(&records).count())
        };
        partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
        partitions::append(&partition, &[3]);
        assert_eq!(count(fetch(EPOCH + 1, 0, None)).await, Ok(2));
        assert_eq!(count(fetch(EPOCH + 1, 0, Some(1))).await, Ok(1));
        assert_eq!(count(fetch(EPOCH, 0, None)).await, Err(ErrorCode::FENCED_LEADER_EPOCH));
        follower_fetch(&partition, 2, 3, 0);
        assert_eq!(count(fetch(EPOCH + 1, 2, None)).await, Ok(1));
        assert_eq!(count(fetch(EPOCH + 1, 3, None)).await, Err(ErrorCode::OFFSET_OUT_OF_RANGE));
    });
}

#[test]
fn a_diverging_epoch_in_a_response_is_out_of_range() {
    run(async |client, _, mut requests| {
        let fetch = fetch(EPOCH, 5, None);
        for (end_offset, records) in [(-1, Ok("batch".into())), (4, Err(ErrorCode::OFFSET_OUT_OF_RANGE))] {
            let respond = async {
                let request = requests.recv().await.unwrap();
                assert_eq!(request.decode::<FetchRequest<'_>>().topics[0].partitions[0].last_fetched_epoch, EPOCH);
                let partitions = vec![PartitionData {
                    diverging_epoch: EpochEndOffset { epoch: EPOCH, end_offset },
                    records: Some(Records::Bytes(b"batch")),
                    ..Default::default()
                }];
                let responses = vec![FetchableTopicResponse { partitions, ..Default::default() }];
                request.respond(&FetchResponse { responses, ..Default::default() });
            };
            assert_eq!(tokio::join!(client.fetch(PEER, &fetch), respond).0.unwrap(), [Fetched { index: 0, records }]);
        }
    });
}

#[test]
fn an_append_uses_the_topic_id_if_the_caller_and_the_leader_do() {
    run(async |client, _, mut requests| {
        for (leader, partition, version) in [(PEER, in_epoch(0), 13), (PEER, named(0), 12), (OLD_PEER, in_epoch(0), 11)]
        {
            let respond = async {
                let request = requests.recv().await.unwrap();
                assert_eq!(request.version(), version);
                assert_eq!(request.decode::<ProduceRequest<'_>>().acks, -1);
                request.respond(&produced(ErrorCode::NOT_ENOUGH_REPLICAS));
            };
            let (result, ()) = tokio::join!(client.append(leader, &partition, b"batch"), respond);
            assert_eq!(code(result), Err(ErrorCode::NOT_ENOUGH_REPLICAS));
        }
    });
}

#[test]
fn a_direct_append_checks_the_epoch_and_waits_for_the_isr() {
    run(async |client, partition, _| {
        let append = async |epoch| code(client.append(NODE, &in_epoch(epoch), &batch()).await);
        partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
        assert_eq!(append(EPOCH).await, Err(ErrorCode::FENCED_LEADER_EPOCH));
        let mut pending = Box::pin(append(EPOCH + 1));
        assert_eq!(pending.as_mut().now_or_never(), None);
        follower_fetch(&partition, 2, 3, 0);
        assert_eq!(pending.await, Ok(()));
    });
}

#[test]
fn a_cancelled_append_is_not_sent_and_a_lost_one_is_not_retried() {
    run(async |client, _, mut requests| {
        assert_eq!(client.queue_append(PEER, named(0), batch()).now_or_never(), None);
        let disconnect = async {
            let request = requests.recv().await.unwrap();
            assert_eq!(request.decode::<ProduceRequest<'_>>().topic_data[0].partition_data[0].index, 1);
        };
        let (result, ()) = tokio::join!(client.queue_append(PEER, named(1), batch()), disconnect);
        assert_eq!(result, Err(ErrorCode::NETWORK_EXCEPTION));
        assert!(requests.is_empty());
    });
}
