//! Topics and records that come and go.

use std::rc::Rc;

use milena_client::admin::NewPartitions;
use milena_client::{Client, Error, Record};
use milena_protocol::ErrorCode;

use super::Feature;
use crate::cluster::cleanup;
use crate::history::RecordId;
use crate::week::events::Event;
use crate::week::journal::Harm;
use crate::week::{Week, admin};
use crate::workload::{client, read_topics};

/// Each day one of them is deleted, and the other is created again.
const NAMES: [&str; 2] = ["scratch-a", "scratch-b"];
const PARTITIONS: i32 = 2;

#[derive(Default)]
struct Churn {
    /// The number of creations so far. A topic's records have it as their sequence number.
    generation: u64,
    /// The topic that existed this morning.
    existing: Option<&'static str>,
}

pub(super) fn start_churn(_: &mut Week<'_>) -> Box<dyn Feature> {
    Box::<Churn>::default()
}

impl Feature for Churn {
    fn prepare(&mut self, week: &mut Week<'_>, _: &Event) {
        self.existing =
            NAMES.into_iter().find(|name| week.partitions.contains_key(&(name.to_string(), PARTITIONS - 1)));
        let Some(name) = self.existing else { return };

        let logs = week.sim.block_on(async move |clients| read_topics(&client(&clients), &[name], PARTITIONS).await);
        if !logs.values().map(|id| id.sequence).eq([self.generation; PARTITIONS as usize]) {
            week.journal
                .report(Harm::LostRecord, format_args!("generation {} of {name} has {logs:?}", self.generation));
        }
    }

    fn act(&mut self, week: &mut Week<'_>) {
        self.generation += 1;
        let Self { generation, existing } = *self;
        let journal = Rc::clone(&week.journal);
        let kind = week.client_kind();
        week.spawn_task("churn", async move |clients| {
            if let Err(error) = replace(&kind.build(&clients), existing, generation).await {
                journal.report(Harm::ClientError, format_args!("replacing a topic: {error}"));
            }
        });
    }
}

/// Deletes a topic, creates the other with three replicas, adds a partition to it, and writes to each partition.
async fn replace(client: &Client, existing: Option<&str>, generation: u64) -> Result<(), Error> {
    let admin = client.admin();
    if let Some(name) = existing {
        let (_, deleted) = admin.delete_topics(&[name.to_owned()]).await?.remove(0);
        unless_repeated(deleted, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    }

    let name = NAMES[generation as usize % NAMES.len()];
    let (_, created) = admin.create_topics(vec![admin::topic(name, PARTITIONS - 1, &[])], false).await?.remove(0);
    unless_repeated(created, ErrorCode::TOPIC_ALREADY_EXISTS)?;
    let more = NewPartitions { count: PARTITIONS, assignments: None };
    let (_, added) = admin.create_partitions(vec![(name.to_owned(), more)], false).await?.remove(0);
    unless_repeated(added, ErrorCode::INVALID_PARTITIONS)?;

    let producer = client.producer().build()?;
    let key = RecordId { host: 0, sequence: generation }.to_key();
    for partition in 0..PARTITIONS {
        producer.send(&Record::to(name).partition(partition).key(&key)).await?.await?;
    }
    Ok(())
}

/// When the controller changes, a request may be applied and then sent again, on Kafka too. It then fails with `code`.
fn unless_repeated<T>(outcome: Result<T, Error>, code: ErrorCode) -> Result<(), Error> {
    match outcome {
        Err(error) if error.code() != Some(code) => Err(error),
        _ => Ok(()),
    }
}

/// Topics whose records are removed by `retention.bytes`, DeleteRecords and compaction.
struct Retention(cleanup::SharedWrites);

pub(super) fn start_retention(week: &mut Week<'_>) -> Box<dyn Feature> {
    week.sim.block_on(cleanup::create_topics);
    Box::new(Retention(Rc::default()))
}

impl Feature for Retention {
    fn act(&mut self, week: &mut Week<'_>) {
        let writes = Rc::clone(&self.0);
        let kind = week.client_kind();
        week.spawn_task("retention", async move |clients| {
            cleanup::write_and_delete(&kind.build(&clients), &mut clients.fork_rng(), &writes).await;
        });
    }

    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        week.sim.block_on(async move |clients| cleanup::check(&clients, self.0.take()).await);
    }
}
