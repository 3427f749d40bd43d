//! DescribeProducers. v0: flexible. A partition that rejects writes returns KAFKA_STORAGE_ERROR with the cause, which
//! `milena doctor` reports.

use std::borrow::Cow;

use milena_acl::Operation;
use milena_log::ProducerState;
use milena_metadata::validate_topic_name;
use milena_net::Outgoing;
use milena_protocol::messages::DescribeProducersRequest;
use milena_protocol::messages::describe_producers_request::TopicRequest;
use milena_protocol::messages::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState as DescribedProducer, TopicResponse,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::guarded::{GuardedReplicas, GuardedTopics};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, RequestError, ResponseBudget};
use milena_replica::partition::Partition;
use milena_types::Offset;

/// Lists the active producers of partitions.
pub(in crate::handlers) const API: Api<GuardedReplicas> =
    Api::per_resource(ApiKey::DESCRIBE_PRODUCERS, 0..=0, ListenerKind::Broker, Cost::Admin, Handler::Now(handle));

fn handle(call: &Call<'_>, replicas: &GuardedReplicas, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeProducersRequest<'_> = call.request()?;
    let topics = replicas.topics(&call.session.caller, Operation::Read);
    let mut budget = ResponseBudget::new(call.session);
    let described =
        request.topics.iter().map(|requested| topic(requested, &topics, &mut budget)).collect::<Result<_, _>>()?;
    call.respond(out, &DescribeProducersResponse { topics: described, ..Default::default() })
}

fn topic<'r>(
    requested: &'r TopicRequest<'r>,
    topics: &GuardedTopics<'_>,
    budget: &mut ResponseBudget,
) -> Result<TopicResponse<'r>, RequestError> {
    let hosted = topics.by_name(&requested.name);
    let denial = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    let (topic_error, topic_message) = match validate_topic_name(&requested.name) {
        Ok(()) if hosted.err() == Some(denial) => (denial, denial.text()),
        Ok(()) => (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition."),
        Err(error) => (error.code, "no topic can have this name"),
    };

    let mut partitions = Vec::new();
    for &partition_index in requested.partition_indexes.iter() {
        let mut response = PartitionResponse { partition_index, ..Default::default() };
        match hosted.ok().map(|topic| topic.replica(partition_index)) {
            Some(Ok(partition)) => describe(partition, &mut response),
            Some(Err(error)) => response.error_code = error.0,
            None => {
                response.error_code = topic_error.0;
                response.error_message = Some(topic_message.into());
            }
        }

        budget.take(size_of_val(&response) + size_of_val(&*response.active_producers))?;
        partitions.push(response);
    }
    Ok(TopicResponse { name: Cow::Borrowed(&requested.name), partitions })
}

/// Fills in the producers of a partition, or the reason why it rejects writes.
fn describe(partition: &Partition, response: &mut PartitionResponse<'_>) {
    if let Some(reason) = partition.write_error() {
        response.error_code = ErrorCode::KAFKA_STORAGE_ERROR.0;
        response.error_message = Some(reason.into());
    } else {
        let producers = partition.log().producer_table();
        response.active_producers = producers.states().map(producer).collect();
    }
}

fn producer(state: ProducerState) -> DescribedProducer {
    DescribedProducer {
        producer_id: state.producer_id,
        producer_epoch: i32::from(state.epoch),
        last_sequence: state.last_sequence,
        last_timestamp: state.timestamp,
        coordinator_epoch: state.coordinator_epoch,
        current_txn_start_offset: Offset::to_wire(state.current_txn_first_offset),
    }
}

#[cfg(test)]
mod tests {
    use milena_records::BatchBuilder;
    use milena_types::LeaderEpoch;

    use super::*;
    use milena_replica::testing::partitions as test_partitions;

    fn send(topic_name: &'static str, partition: i32) -> PartitionResponse<'static> {
        let replicas = test_partitions::topic(&[&[]]);
        let topics = replicas.topics();
        let mut batch = BatchBuilder::new().producer(7, 2, 5).transactional(true);
        batch.push(1000, None, Some(b"v"), &[]);
        let hosted = topics.by_name("t").unwrap().leader(0).unwrap();
        let start = milena_log::VerificationStart {
            producer_id: 7,
            epoch: 2,
            base_sequence: 5,
            epoch_bumps: false,
            now_ms: 1000,
        };
        let guard = hosted.bare_log().begin_verification(&start).unwrap();
        let mut bytes = batch.build().unwrap();
        hosted.bare_log().append(&mut [&mut bytes], &[guard], LeaderEpoch(0), 1000).unwrap();
        let requested = TopicRequest { name: topic_name.into(), partition_indexes: vec![partition].into() };
        let mut response =
            topic(&requested, &GuardedTopics::all(&topics), &mut ResponseBudget::of(usize::MAX)).unwrap();
        let results = response.partitions.remove(0);
        PartitionResponse { error_message: results.error_message.map(|text| text.into_owned().into()), ..results }
    }

    #[test]
    fn a_producer_is_described_with_its_open_transaction() {
        let listed = send("t", 0).active_producers.remove(0);
        let numbers = (listed.producer_id, listed.producer_epoch, listed.last_sequence, listed.coordinator_epoch);
        assert_eq!((numbers, listed.last_timestamp, listed.current_txn_start_offset), ((7, 2, 5, -1), 1000, 0));
    }

    #[test]
    fn an_unknown_topic_or_partition_is_an_error() {
        for (topic, partition) in [("none", 0), ("t", 9)] {
            assert_eq!(send(topic, partition).error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0);
        }
    }
}
