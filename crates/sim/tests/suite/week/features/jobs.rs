//! Jobs that commit now and then. Between two commits their coordinator may be replaced without their notice, so the next
//! request waits at the former one.

use std::rc::Rc;

use milena_client::admin::CommittedOffset;
use milena_client::{Client, Error, GroupMetadata, Producer, Record, TopicPartition};
use milena_sim::{ClientFactory, ClientHost};

use super::Feature;
use crate::history::RecordId;
use crate::week::journal::{Harm, Journal};
use crate::week::{Week, admin};
use crate::workload::{ClientKind, client, read_topics};

const PARTITIONS: i32 = 3;
/// Consecutive names have different coordinators, so this puts a job of each kind on each of three brokers.
const JOBS_PER_KIND: usize = 3;
const MAX_INTERVAL_MS: u64 = 5000;

/// What a job commits in each step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Commit {
    /// A transaction with the number of the step.
    Record,
    /// A transaction that also has the number of the next step as its group's offset.
    RecordAndOffset,
    /// That offset alone, without a transaction.
    Offset,
}

struct Job {
    topic: &'static str,
    index: usize,
    commit: Commit,
    journal: Rc<Journal>,
}

struct Jobs {
    topic: &'static str,
    /// Each returns the number of its committed records, unless it has failed.
    hosts: Vec<ClientHost<Result<u64, Error>>>,
}

pub(super) fn start_transactions(week: &mut Week<'_>) -> Box<dyn Feature> {
    week.logs.push("outputs");
    start(week, "outputs", &[Commit::Record, Commit::RecordAndOffset])
}

pub(super) fn start_commits(week: &mut Week<'_>) -> Box<dyn Feature> {
    start(week, "inputs", &[Commit::Offset])
}

fn start(week: &mut Week<'_>, topic: &'static str, commits: &[Commit]) -> Box<dyn Feature> {
    week.create(admin::topic(topic, PARTITIONS, &[]));
    week.await_full_isr();

    let mut hosts = Vec::new();
    for (index, commit) in commits.iter().flat_map(|commit| [*commit; JOBS_PER_KIND]).enumerate() {
        let job = Job { topic, index, commit, journal: Rc::clone(&week.journal) };
        // An offset can be stale only if its commit has found the successor.
        let kind = match commit {
            Commit::Record => ClientKind::Java,
            Commit::RecordAndOffset => week.sim.pick(&[ClientKind::Java, ClientKind::Milena]),
            Commit::Offset => ClientKind::Milena,
        };
        hosts.push(week.sim.spawn(&job.name(), async move |clients| {
            job.run(&clients, kind).await.inspect_err(|error| tracing::info!("the job has failed: {error}"))
        }));
    }
    Box::new(Jobs { topic, hosts })
}

impl Feature for Jobs {
    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        let topic = self.topic;
        let results = Vec::from_iter(self.hosts.into_iter().map(|host| week.sim.join(host)));
        let logs = week.sim.block_on(async move |clients| read_topics(&client(&clients), &[topic], PARTITIONS).await);

        for (index, result) in results.into_iter().enumerate() {
            let mut steps = Vec::from_iter(logs.values().filter(|id| id.host == index).map(|id| id.sequence));
            steps.sort_unstable();
            match result {
                Ok(count) if steps.iter().copied().eq(0..count) => {}
                Ok(count) => {
                    let harm = if steps.len() as u64 > count { Harm::DuplicateRecord } else { Harm::LostRecord };
                    week.journal.report(harm, format_args!("job {topic}-{index} has {steps:?} after {count} commits"));
                }
                Err(error) => week.journal.report(Harm::ClientError, format_args!("job {topic}-{index}: {error}")),
            }
        }
    }
}

impl Job {
    /// Its group id and its transactional id.
    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }

    async fn run(&self, clients: &ClientFactory, kind: ClientKind) -> Result<u64, Error> {
        let client = kind.build(clients);
        let producer = client.producer().transactional_id(self.name()).build()?;
        // As in Java, the consumer shares no connection with the producer.
        let mut consumer =
            ClientKind::Java.build(clients).consumer().group_id(self.name()).auto_commit(false).build()?;

        let mut rng = clients.fork_rng();
        let mut steps = 0;
        while self.journal.next_turn(&mut rng, MAX_INTERVAL_MS).await {
            match self.commit_step(&client, &producer, steps).await {
                Ok(()) => {
                    steps += 1;
                    if self.commit != Commit::Record {
                        self.journal.offsets.on_commit(&self.name(), self.topic, 0, steps as i64);
                    }
                }
                Err(Error::Transaction { fatal: false, cause }) => tracing::info!(%cause, "aborted"),
                Err(error) => return Err(error),
            }

            if self.commit != Commit::Record {
                let (_, committed) = consumer.committed(&[TopicPartition::new(self.topic, 0)]).await?.remove(0);
                let offset = committed.map_or(0, |committed| committed.offset);
                if offset != steps as i64 {
                    let name = self.name();
                    self.journal
                        .report(Harm::StaleOffset, format_args!("job {name} committed {steps}, and got {offset}"));
                }
            }
        }

        assert!(steps > 0, "job {} has never committed", self.name());
        Ok(if self.commit == Commit::Offset { 0 } else { steps })
    }

    async fn commit_step(&self, client: &Client, producer: &Producer, step: u64) -> Result<(), Error> {
        let offsets = [(TopicPartition::new(self.topic, 0), CommittedOffset::at(step as i64 + 1))];
        if self.commit == Commit::Offset {
            return client.admin().alter_offsets(&self.name(), &offsets).await?.remove(0).1;
        }

        let transaction = producer.begin().await?;
        let key = RecordId { host: self.index, sequence: step }.to_key();
        transaction.send(&Record::to(self.topic).key(&key)).await?;
        if self.commit == Commit::RecordAndOffset {
            transaction.send_offsets(&offsets, &GroupMetadata::of(self.name())).await?;
        }
        transaction.commit().await
    }
}
