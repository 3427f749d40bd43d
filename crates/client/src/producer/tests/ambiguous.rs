//! A leader that appends batches and then returns an error, until some of them expire.

use std::time::Duration;

use milena_protocol::ErrorCode;
use tokio::time::sleep;

use super::{FakeBroker, TOPIC};
use crate::test_peer::quick;
use crate::{Delivery, Error, Producer, Record};

const DELIVERY_TIMEOUT: Duration = Duration::from_millis(100);

fn start(error: ErrorCode) -> (FakeBroker, Producer) {
    let broker = FakeBroker::new(0, 0, usize::MAX);
    broker.0.lock().error_after_append = Some(error);
    let client = quick().request_timeout(DELIVERY_TIMEOUT / 2).build_over(std::sync::Arc::new(broker.clone())).unwrap();
    (broker, client.producer().delivery_timeout(DELIVERY_TIMEOUT).build().unwrap())
}

async fn send(producer: &Producer, partition: i32, value: &str) -> Delivery {
    producer.send(&Record::to(TOPIC).partition(partition).value(value)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_expired_record_has_the_last_error_of_its_partition() {
    let (broker, producer) = start(ErrorCode::KAFKA_STORAGE_ERROR);
    let last_code = async |value| match send(&producer, 0, value).await.await {
        Err(Error::Timeout { last, .. }) => last.and_then(|last| last.code()),
        other => panic!("{other:?}"),
    };
    assert_eq!(last_code("1").await, Some(ErrorCode::KAFKA_STORAGE_ERROR));
    broker.0.lock().error_after_append = None;
    send(&producer, 0, "2").await.await.unwrap();
    broker.0.lock().produce_delay = 2 * DELIVERY_TIMEOUT;
    assert_eq!(last_code("3").await, None);
}

#[tokio::test(start_paused = true)]
async fn the_sequence_of_an_expired_batch_that_may_be_written_is_not_reused() {
    use ErrorCode as E;
    for error in [E::REQUEST_TIMED_OUT, E::NOT_ENOUGH_REPLICAS_AFTER_APPEND, E::NOT_LEADER_OR_FOLLOWER] {
        let (broker, producer) = start(error);
        send(&producer, 0, "1").await.await.unwrap_err();
        broker.0.lock().error_after_append = None;
        send(&producer, 0, "2").await.await.unwrap();
        assert_eq!(broker.values(0), [1, 2], "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_may_be_written_keeps_its_epoch_when_another_partition_needs_a_new_one() {
    let (broker, producer) = start(ErrorCode::REQUEST_TIMED_OUT);
    let expiring = send(&producer, 0, "1").await;
    sleep(DELIVERY_TIMEOUT * 3 / 4).await;
    let retried = send(&producer, 1, "2").await;
    expiring.await.unwrap_err();
    send(&producer, 0, "3").await;
    sleep(DELIVERY_TIMEOUT / 4).await;
    assert_eq!(broker.0.lock().logs[&0].epoch, 1);
    broker.0.lock().error_after_append = None;
    retried.await.unwrap();
    assert_eq!(broker.values(1), [2]);
}

#[tokio::test(start_paused = true)]
async fn pipelined_batches_are_written_once_although_the_broker_remembers_only_the_last() {
    let broker = FakeBroker::new(0, 0, usize::MAX);
    let producer = super::client(&broker).producer().batch_size(1).build().unwrap();
    send(&producer, 0, "1").await.await.unwrap();
    broker.0.lock().error_after_append = Some(ErrorCode::REQUEST_TIMED_OUT);
    broker.0.lock().produce_delay = Duration::from_millis(10);
    let deliveries = [send(&producer, 0, "2").await, send(&producer, 0, "3").await, send(&producer, 0, "4").await];
    sleep(Duration::from_millis(100)).await;
    assert_eq!(broker.values(0), [1, 2, 3, 4]);
    broker.0.lock().logs.get_mut(&0).unwrap().batches.drain(..3);
    broker.0.lock().error_after_append = None;
    for delivery in deliveries {
        delivery.await.unwrap();
    }
    assert_eq!(broker.values(0), [1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_not_written_twice_because_a_deposed_leader_lacks_its_expired_predecessor() {
    let (broker, producer) = start(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let error = broker.0.lock().error_after_append.take();
    send(&producer, 0, "1").await.await.unwrap();
    broker.0.lock().error_after_append = error;
    broker.0.lock().produce_delay = DELIVERY_TIMEOUT / 10;
    let expiring = send(&producer, 0, "2").await;
    sleep(DELIVERY_TIMEOUT * 3 / 5).await;
    let successor = send(&producer, 0, "3").await;
    expiring.await.unwrap_err();
    assert_eq!(broker.values(0), [1, 2, 3]);
    broker.0.lock().logs.get_mut(&0).unwrap().batches.truncate(1);
    broker.0.lock().error_after_append = None;
    let outcome = successor.await;
    send(&producer, 0, "4").await.await.unwrap();
    assert_eq!(broker.values(0), [1, 2, 3, 4]);
    assert!(outcome.unwrap_err().is_retriable());
}
