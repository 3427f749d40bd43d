//! A producer that writes steadily with one level of acks, and does not wait for its acknowledgements.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{Acks, Record};
use milena_sim::{ClientFactory, ClientHost};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Feature;
use crate::history::RecordId;
use crate::week::journal::{Harm, Journal, Periods};
use crate::week::{SECOND, Week, admin};
use crate::workload::{ClientKind, client, read_topics};

/// The longest time between two records. The partitions take turns.
const MAX_INTERVAL_MS: u64 = 500;
/// After this time without writes, a broker may again be replaced early.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// For how long the first writes after that may wait: one session.
const FIRST_WRITES: Duration = Duration::from_secs(9);

pub(in crate::week) struct Stream {
    writer: Rc<Writer>,
    host: ClientHost<()>,
}

struct Writer {
    topic: &'static str,
    partitions: i32,
    acks: Acks,
    journal: Rc<Journal>,
    has_begun: Cell<bool>,
    first_writes: Periods,
    /// The time from the sending of each record to its acknowledgement.
    acknowledged: RefCell<BTreeMap<RecordId, Range<Instant>>>,
}

/// With one partition, the brokers differ in the levels of acks that they get. Some producers begin during an event.
pub(super) fn start(week: &mut Week<'_>, topic: &'static str, acks: Acks) -> Box<dyn Feature> {
    let partitions = week.sim.pick(&[1, 3]);
    week.create(admin::topic(topic, partitions, &[]));

    let stream = Stream::start(week, topic, partitions, acks);
    stream.writer.has_begun.set(acks == Acks::All || week.chance(60));
    stream
}

/// On Kafka these settings lose nothing, because no fault of a week shrinks an ISR.
pub(super) fn start_with_two_replicas(week: &mut Week<'_>) -> Box<dyn Feature> {
    let configs = [("min.insync.replicas", "1"), ("unclean.leader.election.enable", "true")];
    week.create(NewTopic { replication_factor: Some(2), ..admin::topic("pairs", 3, &configs) });
    Stream::start(week, "pairs", 3, Acks::All)
}

impl Stream {
    pub(in crate::week) fn start(week: &mut Week<'_>, topic: &'static str, partitions: i32, acks: Acks) -> Box<Self> {
        week.logs.push(topic);
        // A leader that does not know its partition yet drops a write with acks=0.
        week.await_full_isr();

        let writer = Rc::new(Writer {
            topic,
            partitions,
            acks,
            journal: Rc::clone(&week.journal),
            has_begun: Cell::new(true),
            first_writes: Periods::default(),
            acknowledged: RefCell::default(),
        });
        let shared = Rc::clone(&writer);
        let kind = week.client_kind();
        week.sim.record(format_args!("{kind:?} writes to {partitions} partitions of {topic}"));
        let host = week.sim.spawn(topic, async move |clients| shared.write(&clients, kind).await);
        Box::new(Self { writer, host })
    }
}

impl Feature for Stream {
    fn act(&mut self, week: &mut Week<'_>) {
        if week.chance(50) && !self.writer.has_begun.replace(true) {
            week.sim.record(format_args!("the writes to {} begin", self.writer.topic));
        }
    }

    fn finish(self: Box<Self>, week: &mut Week<'_>) {
        let Writer { topic, partitions, acks, .. } = *self.writer;
        week.sim.join(self.host);
        if acks != Acks::All {
            // Consumers get the last records once they are replicated.
            week.sim.run_for(2 * SECOND);
        }

        let logs = week.sim.block_on(async move |clients| read_topics(&client(&clients), &[topic], partitions).await);
        let mut copies = BTreeMap::<RecordId, usize>::new();
        for id in logs.into_values() {
            *copies.entry(id).or_default() += 1;
        }

        for (id, time) in self.writer.acknowledged.take() {
            if let Some(harm) = self.writer.judge(&time, copies.get(&id).copied().unwrap_or(0)) {
                let time = [time.start, time.end].map(|time| week.sim.elapsed() - time.elapsed());
                week.journal.report(harm, format_args!("record {} of {topic}, written during {time:?}", id.sequence));
            }
        }
    }
}

impl Writer {
    async fn write(self: Rc<Self>, clients: &ClientFactory, kind: ClientKind) {
        let producer = kind.build(clients).producer().acks(self.acks).build().unwrap();
        let mut rng = clients.fork_rng();
        let mut deliveries = JoinSet::new();
        let mut last_write: Option<Instant> = None;
        while self.journal.next_turn(&mut rng, MAX_INTERVAL_MS).await {
            if !self.has_begun.get() {
                continue;
            }
            let sent = Instant::now();
            if last_write.replace(sent).is_none_or(|last| sent - last > IDLE_TIME) {
                self.first_writes.add(sent..sent + FIRST_WRITES);
            }

            let id = RecordId { host: 0, sequence: deliveries.len() as u64 };
            let record = Record::to(self.topic).partition(id.sequence as i32 % self.partitions).value(&[b'v'; 200]);
            let delivery = producer.send(&record.key(&id.to_key())).await.unwrap();
            let writer = Rc::clone(&self);
            deliveries.spawn_local(async move {
                match delivery.await {
                    Ok(metadata) => {
                        writer.acknowledged.borrow_mut().insert(id, sent..Instant::now());
                        if let Some(offset) = metadata.offset.filter(|_| writer.acks == Acks::All) {
                            writer.journal.offsets.on_write(writer.topic, metadata.partition, offset);
                        }
                    }
                    Err(error) => writer.journal.report(Harm::ClientError, format_args!("{}: {error}", writer.topic)),
                }
            });
        }
        deliveries.join_all().await;
    }

    /// The harm to a record that was written during `time`, and that the log has this many times.
    fn judge(&self, time: &Range<Instant>, copies: usize) -> Option<Harm> {
        if self.acks != Acks::All && self.journal.leader_changes.overlap(time) {
            return None;
        }

        let is_first = self.first_writes.overlap(time);
        let awaits_commit = self.acks != Acks::Leader || self.journal.has_relay.get();
        let may_wait = awaits_commit || is_first || self.journal.pauses.overlap(time);
        match copies {
            // The documented price of early failover.
            0 if self.acks == Acks::None && is_first => None,
            0 => Some(Harm::LostRecord),
            1 if may_wait || time.end - time.start < 2 * SECOND => None,
            1 => Some(Harm::HeldWrite),
            _ => Some(Harm::DuplicateRecord),
        }
    }
}
