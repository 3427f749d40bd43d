//! Local producers and transactions beside copied ones.

use milena_client::{Error, Record, Target, TopicPartition, Transaction, check};
use milena_protocol::Records;
use milena_protocol::messages::ProduceRequest;
use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use milena_records::BatchBuilder;
use milena_sim::{ClientHost, Simulation};
use tokio::sync::oneshot;

use super::link::Link;
use super::operator::Command;
use super::site::Site;
use super::{A_WHILE, TOPIC, with_link};
use crate::workload::client;

/// The wall clock at the start of a run.
const TIMESTAMP_MS: i64 = 1_800_000_000_000;

/// A transaction that sends its records, and then stays open.
pub(super) struct OpenTransaction {
    /// Whether to commit.
    end: oneshot::Sender<bool>,
    host: ClientHost<Result<(), Error>>,
}

impl OpenTransaction {
    /// Sends one record to [`TOPIC`].
    pub(super) fn begin(sim: &mut Simulation, site: &Site, key: &'static str) -> Self {
        let send = async move |transaction: &Transaction| transaction.send(&Record::to(TOPIC).key(key)).await.map(drop);
        let transaction = Self::spawn(sim, site, key, send);
        sim.run_for(A_WHILE / 2);
        transaction
    }

    /// Lets no time pass, so the records are not sent yet.
    pub(super) fn spawn(
        sim: &mut Simulation,
        site: &Site,
        transactional_id: &'static str,
        send: impl AsyncFnOnce(&Transaction) -> Result<(), Error> + 'static,
    ) -> Self {
        let (end, ended) = oneshot::channel();
        let host = site.spawn(sim, async move |clients| {
            let producer = client(&clients).producer().transactional_id(transactional_id);
            let producer = producer.properties([("transaction.timeout.ms", "600000")])?.build()?;
            let transaction = producer.begin().await?;
            send(&transaction).await?;
            if ended.await.unwrap_or(true) { transaction.commit().await } else { transaction.abort().await }
        });
        Self { end, host }
    }

    /// Whether it has ended without a call of [`Self::end`].
    pub(super) fn has_failed(&self) -> bool {
        self.host.has_finished()
    }

    pub(super) fn commit(self, sim: &mut Simulation) -> Result<(), Error> {
        self.end(sim, true)
    }

    pub(super) fn end(self, sim: &mut Simulation, commits: bool) -> Result<(), Error> {
        _ = self.end.send(commits);
        sim.join(self.host)
    }
}

fn producer_ids(sim: &mut Simulation, site: &Site, topic: &str) -> Vec<i64> {
    let partition = TopicPartition::new(topic, 0);
    let producers = site.admin(sim, async move |admin| admin.describe_producers(&partition, None).await);
    producers.unwrap().iter().map(|producer| producer.id).collect()
}

/// Sends a batch with epoch 0, and returns its offset.
fn produce(sim: &mut Simulation, site: &Site, producer_id: i64, sequence: i32, key: &str) -> i64 {
    let mut batch = BatchBuilder::new().producer(producer_id, 0, sequence);
    batch.push(TIMESTAMP_MS, Some(key.as_bytes()), None, &[]);
    let batch = batch.build().unwrap();
    site.block_on(sim, async move |clients| {
        let partition_data = vec![PartitionProduceData { index: 0, records: Some(Records::Bytes(&batch)) }];
        let topic_data = vec![TopicProduceData { name: TOPIC.into(), partition_data, ..Default::default() }];
        let request = ProduceRequest { acks: -1, timeout_ms: 1000, topic_data, ..Default::default() };
        let client = client(&clients);
        let sent = client.call(Target::Leader(TOPIC, 0), &request).versions(..=12).read(|response| {
            let partition = &response.responses[0].partition_responses[0];
            check(partition.error_code, None).map(|()| partition.base_offset)
        });
        sent.await.unwrap()
    })
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn producers_that_arrive_early_wait_for_the_promotion() {
    with_link(|sim, link| {
        link.follow(sim, "a", &[]);
        let early = link.target.spawn(sim, async |clients| {
            let producer = client(&clients).producer().build()?;
            producer.send(&Record::to(TOPIC).key("early")).await?.await
        });
        let transaction = OpenTransaction::begin(sim, link.target, "early");
        link.source.write(sim, TOPIC, "b");
        link.await_equal(sim, TOPIC);
        assert!(!early.has_finished());
        link.run(sim, Command::Promote);
        sim.join(early).unwrap();
        transaction.commit(sim).unwrap();
        assert_eq!(link.target.words(sim, TOPIC), "a b early early");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_local_transaction_that_names_a_mirror_topic_ends_without_taking_an_offset() {
    // Before Kafka 4.0, a producer adds the partition to its transaction before it sends a record.
    for release in ["3.9", "4.4"] {
        milena_sim::run(0, |sim| {
            let source = &Site::start(sim, 0, 1, "");
            let target = &Site::start_release(sim, 1, 3, "", release);
            let link = Link { source, target };
            link.follow(sim, "a", &[]);
            let _transaction = OpenTransaction::begin(sim, target, "local");
            // The second request succeeds only after the markers of the first.
            for _ in 0..2 {
                target.admin(sim, async |admin| admin.terminate_transaction("local").await).unwrap();
            }
            assert_eq!(target.ends(sim, TOPIC), [1]);
            source.write(sim, TOPIC, "b");
            link.run(sim, Command::Promote);
            sim.run_for(A_WHILE);
            assert_eq!(target.words(sim, TOPIC), "a b");
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn an_old_local_producer_with_a_copied_id_is_no_duplicate() {
    for restarts in [false, true] {
        with_link(|sim, link @ Link { source, target }| {
            target.create_topic(sim, "local", &[]);
            target.write(sim, "local", "x");
            let id = producer_ids(sim, target, "local")[0];
            link.follow(sim, "", &[]);
            produce(sim, source, id, 0, "copied");
            link.run(sim, Command::Promote);
            if restarts {
                target.restart(sim);
            }
            produce(sim, target, id, 0, "local");
            assert_eq!(target.words(sim, TOPIC), "copied local");
            target.check_replicas(sim);
        });
    }
}

#[test]
fn a_batch_that_is_retried_on_the_target_is_a_duplicate_and_new_producers_get_other_ids() {
    with_link(|sim, link @ Link { source, target }| {
        link.follow(sim, "a", &[]);
        let id = producer_ids(sim, source, TOPIC)[0];
        assert_eq!(produce(sim, source, id, 1, "b"), 1);
        link.run(sim, Command::Promote);
        assert_eq!(produce(sim, target, id, 1, "b"), 1);
        assert_eq!(produce(sim, target, id, 2, "c"), 2);
        target.write(sim, TOPIC, "d");
        assert_eq!(target.words(sim, TOPIC), "a b c d");
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_frozen_topic_takes_the_marker_of_an_open_transaction_and_no_record() {
    with_link(|sim, link @ Link { source, target }| {
        link.follow(sim, "a", &[]);
        let open = OpenTransaction::begin(sim, source, "b");
        link.reversed().run(sim, Command::Freeze(&[TOPIC]));
        let late = OpenTransaction::begin(sim, source, "late");
        open.commit(sim).unwrap();
        link.run(sim, Command::Promote);
        assert_eq!([source, target].map(|site| site.words(sim, TOPIC)), ["a b"; 2]);
        link.reversed().run(sim, Command::Unfreeze(&[TOPIC]));
        late.commit(sim).unwrap();
        assert_eq!([source, target].map(|site| site.words(sim, TOPIC)), ["a b late", "a b"]);
    });
}
