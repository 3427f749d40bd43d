//! The roles of a transactional producer's connections. A transaction is one Produce to each leader, then EndTxn to the
//! coordinator. Each end raises the producer's epoch, so sequences begin anew; the server adds the partitions itself.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};

use crate::batch;
use crate::conn::Conn;
use crate::messages::{self, ProduceFrame, api};
use crate::producer::{Identity, Pace};
use crate::reactor::Role;
use crate::wire::{Put, Reader};
use crate::world::World;

/// First version of EndTxn that raises the epoch.
const END_TXN_VERSION: i16 = 5;
/// The transaction before is still being ended.
const CONCURRENT_TRANSACTIONS: i16 = 51;
/// When a request that came too early is sent again, in ns: as Kafka's clients do.
const BACKOFF: u64 = 20_000_000;

/// The transaction that a producer repeats.
pub(crate) struct TransactorSpec {
    /// Produce version of the frames.
    pub version: i16,
    /// Transactional id.
    pub id: String,
    /// Its producer.
    pub identity: Identity,
    /// The address of its coordinator.
    pub coordinator: SocketAddr,
    /// The batches of one transaction, by leader.
    pub frames: BTreeMap<SocketAddr, ProduceFrame>,
    /// Records of each batch.
    pub records_per_batch: u32,
    /// Open loop if set, closed loop otherwise.
    pub pace: Option<Pace>,
}

/// The state that a producer's connections share.
struct Transactions {
    spec: TransactorSpec,
    /// The reactor's indexes of the connections.
    connections: Range<usize>,
    /// Transactions that have ended.
    ended: u64,
    /// Leaders that have written their batches of the current transaction.
    written: usize,
    /// When the current transaction was due, in ns.
    due: u64,
}

/// A request of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Produce,
    End,
}

/// A producer's connection to one broker, which is a leader, the coordinator or both. It checks each reply.
pub(crate) struct Transactor {
    shared: Rc<RefCell<Transactions>>,
    broker: SocketAddr,
    /// Transactions whose batches this broker has written.
    produced: u64,
    /// The request that awaits its reply.
    waiting: Option<Step>,
    correlation: i32,
    /// Not to be sent before, in ns.
    not_before: u64,
}

/// The connections of a producer, which must get the reactor's indexes from `first` on.
pub(crate) fn connections(spec: TransactorSpec, first: usize) -> Vec<(SocketAddr, Transactor)> {
    let mut brokers: Vec<_> = spec.frames.keys().copied().collect();
    brokers.extend(Some(spec.coordinator).filter(|coordinator| !spec.frames.contains_key(coordinator)));
    let (connections, due) = (first..first + brokers.len(), spec.pace.map_or(0, |pace| pace.next));
    let shared = Rc::new(RefCell::new(Transactions { spec, connections, ended: 0, written: 0, due }));
    let role = |broker| Transactor {
        shared: shared.clone(),
        broker,
        produced: 0,
        waiting: None,
        correlation: 0,
        not_before: 0,
    };
    brokers.into_iter().map(|broker| (broker, role(broker))).collect()
}

impl Transactions {
    /// The reply of a leader to Produce; true when all its batches are written.
    fn check_produce(&self, leader: SocketAddr, body: Reader<'_>) -> Result<bool> {
        // A marker follows the records of each transaction.
        let next = self.ended as i64 * (i64::from(self.spec.records_per_batch) + 1);
        let (mut written, mut early) = (0, 0);
        messages::read_produce_codes(body, self.spec.version, |partition, code, base, message| {
            match code {
                0 => {
                    ensure!(base == next, "base offset {base} where {next} is next");
                    written += 1;
                }
                CONCURRENT_TRANSACTIONS => early += 1,
                _ => bail!("Produce to partition {partition}: error code {code} {message}"),
            }
            Ok(())
        })?;
        let batches = self.spec.frames[&leader].batches.len();
        ensure!(
            written + early == batches && (written == 0 || early == 0),
            "{written} of {batches} batches are written"
        );
        Ok(early == 0)
    }

    /// Counts the current transaction, and begins the next with the producer's new epoch.
    fn end(&mut self, identity: Identity, now: u64, world: &mut World) {
        if world.recording {
            world.stats.calls += 1;
            world.stats.call_latency.add(now - self.due);
            for (_, range) in self.spec.frames.values().flat_map(|frame| &frame.batches) {
                world.stats.produced_records += u64::from(self.spec.records_per_batch);
                world.stats.produced_bytes += range.len() as u64;
            }
        }
        self.spec.identity = identity;
        (self.ended, self.written) = (self.ended + 1, 0);
        self.due = self.spec.pace.map_or(now, |pace| self.due + pace.interval);
    }
}

impl Transactor {
    /// The request that this connection sends next, unless it has to wait for a reply.
    fn next_step(&self) -> Option<Step> {
        let Transactions { spec, ended, written, .. } = &*self.shared.borrow();
        if self.waiting.is_some() {
            None
        } else if self.produced == *ended && spec.frames.contains_key(&self.broker) {
            Some(Step::Produce)
        } else {
            (self.broker == spec.coordinator && *written == spec.frames.len()).then_some(Step::End)
        }
    }
}

impl Role for Transactor {
    fn pump(&mut self, now: u64, conn: &mut Conn, _world: &mut World) -> Result<Option<u64>> {
        let Some(step) = self.next_step() else { return Ok(None) };
        let Transactions { spec, due, .. } = &mut *self.shared.borrow_mut();
        let not_before = self.not_before.max(*due);
        if now < not_before {
            return Ok(Some(not_before));
        }
        self.correlation = self.correlation.wrapping_add(1);
        let frame = match step {
            Step::Produce => {
                let Identity { id, epoch } = spec.identity;
                let ProduceFrame { bytes, batches } = spec.frames.get_mut(&self.broker).context("not a leader")?;
                batches.iter().for_each(|(_, range)| batch::stamp(&mut bytes[range.clone()], id, epoch, 0));
                bytes
            }
            Step::End => &mut end_txn(&spec.id, spec.identity),
        };
        messages::set_correlation(frame, self.correlation);
        conn.send(frame)?;
        self.waiting = Some(step);
        Ok(None)
    }

    fn reply(&mut self, now: u64, reply: &[u8], world: &mut World) -> Result<()> {
        let step = self.waiting.take().context("a response without a request")?;
        let body = messages::open_reply(reply, self.correlation)?;
        let mut shared = self.shared.borrow_mut();
        match step {
            Step::Produce if shared.check_produce(self.broker, body)? => {
                self.produced += 1;
                shared.written += 1;
            }
            Step::Produce => self.not_before = now + BACKOFF,
            Step::End => match read_end_txn(body)? {
                (CONCURRENT_TRANSACTIONS, _) => self.not_before = now + BACKOFF,
                (code, identity) => {
                    messages::check_code(code, "EndTxn")?;
                    shared.end(identity, now, world);
                }
            },
        }
        world.woken = shared.connections.clone();
        Ok(())
    }

    fn in_flight(&self) -> usize {
        usize::from(self.waiting.is_some())
    }
}

/// EndTxn that commits.
fn end_txn(id: &str, producer: Identity) -> Vec<u8> {
    messages::frame(api::END_TXN, END_TXN_VERSION, |out| {
        out.compact_str(id);
        out.i64(producer.id);
        out.i16(producer.epoch);
        out.i8(1); // committed
        out.no_tags();
    })
}

/// Reads an EndTxn 5 reply: the error code, and what the producer is from now on.
fn read_end_txn(mut reader: Reader<'_>) -> Result<(i16, Identity)> {
    reader.i32()?; // throttle, ms
    let code = reader.i16()?;
    let (id, epoch) = (reader.i64()?, reader.i16().context("no epoch")?);
    Ok((code, Identity { id, epoch }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_ends_at_its_coordinator_after_every_leader_has_written() {
        let broker = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let frame = |port| (broker(port), ProduceFrame { bytes: Vec::new(), batches: Vec::new() });
        let spec = TransactorSpec {
            version: 13,
            id: "t".to_owned(),
            identity: Identity { id: 1, epoch: 0 },
            coordinator: broker(3),
            frames: [1, 2].map(frame).into(),
            records_per_batch: 1,
            pace: None,
        };
        let mut roles: Vec<_> = connections(spec, 5).into_iter().map(|(_, role)| role).collect();
        let mut world = World::new(Vec::new());
        let (produce, end) = (Some(Step::Produce), Some(Step::End));
        let turns = [([produce, produce, None], 1), ([produce, None, None], 0), ([None, None, end], 2)];
        for (steps, responding) in turns.into_iter().cycle().take(6) {
            assert_eq!(roles.iter().map(Transactor::next_step).collect::<Vec<_>>(), steps);
            roles[responding].waiting = steps[responding];
            // Zeros are a response without errors, to either request.
            roles[responding].reply(0, &[0; 32], &mut world).unwrap();
            assert_eq!(std::mem::take(&mut world.woken), 5..8);
        }
    }
}
