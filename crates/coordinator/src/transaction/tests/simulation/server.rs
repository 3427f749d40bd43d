//! The simulated broker: the transaction coordinator, the partitions, and a group coordinator that stores its offsets
//! in one of them.

use std::collections::{BTreeMap, VecDeque};

use milena_protocol::ErrorCode;
use milena_protocol::messages::OffsetCommitRequest;
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_records::{Batch, BatchMut, EndTransaction};

use super::client::{Operation, Request as ClientRequest, Response};
use super::partition::{GROUP, NO_SEQUENCE, PARTITIONS, Partition as Data, Write};
use super::*;
use crate::engine::Ticket;
use crate::group::{self, Groups};
use crate::transaction::Request;
use crate::transaction::state::{LAST_EPOCH, State, Transaction};

/// The stage of a request in progress.
enum Pending {
    /// Waiting for the coordinator's reply.
    Coordinator(Ticket),
    /// Waiting for the coordinator to verify or add the partition, with the verification guard.
    Verification(Ticket, u64),
    /// The coordinator has confirmed that the partition belongs to the transaction. The append is next.
    Append(Option<u64>),
}

/// The simulated broker process.
pub(super) struct Server {
    pub(super) version: i16,
    harness: Option<Partition>,
    group: Option<Harness<Groups>>,
    partitions: [Data; PARTITIONS],
    /// Requests in progress.
    pending: Vec<(ClientRequest, Pending)>,
    responses: Vec<Response>,
    /// Markers that are to be written.
    effects: VecDeque<Effect>,
    next_producer_id: i64,
    /// Number of batches in the coordinator's log that are known to be committed.
    committed: usize,
    /// Pending offsets of open transactions, by producer id and transactional id.
    uncommitted_offsets: BTreeMap<i64, BTreeMap<&'static str, u64>>,
    offsets: BTreeMap<&'static str, u64>,
}

impl Server {
    /// Creates a server with a random transaction version. Producers may start with few epochs left.
    pub(super) fn new(rng: &mut fastrand::Rng) -> Self {
        let version = [0, 2, 2][rng.usize(..3)];
        let mut harness = harness(version);
        if rng.u32(..3) == 0 {
            harness = exhausted(harness, LAST_EPOCH - rng.i16(0..6));
        }
        harness.settings.busy_wait_ms = [0, 100, 100][rng.usize(..3)];
        Self {
            version,
            committed: harness.log.batches.len(),
            harness: Some(harness),
            group: Some(Harness::load(TestLog::new(), group::tests::settings())),
            partitions: Default::default(),
            pending: Vec::new(),
            responses: Vec::new(),
            effects: VecDeque::new(),
            next_producer_id: 100,
            uncommitted_offsets: BTreeMap::new(),
            offsets: BTreeMap::new(),
        }
    }

    fn harness(&mut self) -> &mut Partition {
        self.harness.as_mut().expect("it is only away during a restart")
    }

    fn group(&mut self) -> &mut Harness<Groups> {
        self.group.as_mut().expect("it is only away during a restart")
    }

    fn fresh_id(&mut self) -> i64 {
        self.next_producer_id += 1;
        self.next_producer_id
    }

    /// Accepts a request.
    pub(super) fn take(&mut self, requested: ClientRequest) {
        let ClientRequest { id, version, .. } = requested;
        let fresh_id = Some(self.fresh_id());
        let ticket = match requested.call {
            Operation::Init { expected } => {
                self.harness().send(Request::Init(Init { id, timeout_ms: TIMEOUT_MS, expected, fresh_id }))
            }
            Operation::Add { producer, partition } => {
                let partitions = [name(partition)];
                self.harness().send(Request::Add { id, producer, partitions: &partitions, client_version: 0 })
            }
            Operation::End { producer, committed, .. } => {
                self.harness().send(Request::End(End { id, producer, committed, client_version: version, fresh_id }))
            }
            Operation::Write { producer, partition, .. } => {
                let Some(guard) = self.partitions[partition].begin(producer) else {
                    return self.pending.push((requested, Pending::Append(None)));
                };
                let ticket = self.verify(&requested, producer, partition);
                self.pending.push((requested, Pending::Verification(ticket, guard)));
                return self.settle();
            }
        };
        self.pending.push((requested, Pending::Coordinator(ticket)));
        self.settle();
    }

    /// Asks whether a transaction may begin in a partition.
    fn verify(&mut self, requested: &ClientRequest, producer: Producer, partition: usize) -> Ticket {
        let (id, partitions) = (requested.id, [name(partition)]);
        let request = match requested.version {
            2 => Request::Add { id, producer, partitions: &partitions, client_version: 2 },
            _ => Request::Verify { id, producer, partitions: &partitions },
        };
        self.harness().send(request)
    }

    fn response(&mut self, requested: &ClientRequest, outcome: Result<Producer, ErrorCode>) {
        self.responses.push(Response { client: requested.client, number: requested.number, outcome });
    }

    /// Collects the coordinator's replies and effects.
    fn settle(&mut self) {
        let harness = self.harness.as_mut().expect("it is only away during a restart");
        self.effects.extend(harness.effects.drain(..));
        if harness.log.commits {
            self.committed = harness.log.batches.len();
        }
        let pending = std::mem::take(&mut self.pending);
        for (requested, reason) in pending {
            let reply = match reason {
                Pending::Coordinator(ticket) | Pending::Verification(ticket, _) => self.harness().reply(ticket),
                Pending::Append(_) => None,
            };
            let outcome = match reply {
                Some(Reply::Producer(outcome)) => outcome,
                Some(Reply::Done(outcome)) => outcome.map(|()| at(-1, -1)),
                Some(Reply::Verified(verified)) if verified[0] == ErrorCode::NONE => Ok(at(-1, -1)),
                Some(Reply::Verified(verified)) => Err(verified[0]),
                Some(other) => panic!("{other:?}"),
                None => {
                    self.pending.push((requested, reason));
                    continue;
                }
            };
            match (reason, outcome) {
                (Pending::Verification(_, guard), Ok(_)) => {
                    self.pending.push((requested, Pending::Append(Some(guard))))
                }
                _ => self.response(&requested, outcome),
            }
        }
    }

    pub(super) fn take_responses(&mut self) -> Vec<Response> {
        std::mem::take(&mut self.responses)
    }

    /// Drops a client's pending requests.
    pub(super) fn forget(&mut self, client: usize) {
        self.pending.retain(|(requested, _)| requested.client != client);
    }

    /// Performs one pending append or effect.
    pub(super) fn work(&mut self, rng: &mut fastrand::Rng, may_fail: bool) {
        let writes: Vec<_> =
            (0..self.pending.len()).filter(|at| matches!(self.pending[*at].1, Pending::Append(_))).collect();
        match rng.choice(writes) {
            Some(at) if rng.bool() => self.append(at),
            _ => self.perform(rng, may_fail),
        }
        self.settle();
    }

    fn append(&mut self, index: usize) {
        let (requested, Pending::Append(guard)) = self.pending.swap_remove(index) else { return };
        let Operation::Write { producer, transaction, partition, sequence } = requested.call else { return };
        let sequence = if partition == GROUP { NO_SEQUENCE } else { sequence };
        let outcome = self.partitions[partition].append(&Write { producer, transaction, sequence }, guard);
        if partition == GROUP && outcome.is_ok() {
            self.commit_offset(requested.id, producer, transaction);
        }
        self.response(&requested, outcome.map(|_| at(-1, -1)));
    }

    /// Commits the transaction's number as the group's offset for the partition that matches the transactional id.
    fn commit_offset(&mut self, id: &'static str, producer: Producer, transaction: u64) {
        let request = OffsetCommitRequest {
            group_id: "g".into(),
            generation_id_or_member_epoch: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: "t".into(),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: partition_of(id),
                    committed_offset: transaction as i64,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        self.group().call(group::Request::CommitInTransaction { request, version: 5, producer });
        self.uncommitted_offsets.entry(producer.id).or_default().insert(id, transaction);
    }

    /// Executes the coordinator's oldest effect.
    fn perform(&mut self, rng: &mut fastrand::Rng, may_fail: bool) {
        let ended = match self.effects.pop_front() {
            Some(Effect::WriteMarkers(ended)) => ended,
            Some(Effect::ProducerIdRequired(id)) => {
                let fresh_id = self.fresh_id();
                self.harness().send(Request::Abort { id: &id, fresh_id });
                return;
            }
            None => return,
        };
        let (mut done, mut failed, mut delayed) = (Vec::new(), Vec::new(), Vec::new());
        for (topic, partition) in &ended.partitions {
            let named = (topic.as_str().into(), *partition);
            match if may_fail { rng.u32(..8) } else { u32::MAX } {
                0..2 => failed.push(named),
                2 => delayed.push((topic.clone(), *partition)),
                _ => {
                    self.mark(*partition as usize, &ended);
                    done.push(named);
                }
            }
        }
        if may_fail && rng.u32(..6) == 0 {
            // Crash before the coordinator learns the result.
            return self.restart(rng);
        }
        let (id, producer, error) = (&*ended.id, ended.producer, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        self.harness().send(Request::MarkersFailed { id, producer, partitions: &failed, error });
        self.harness().send(Request::Marked { id, producer, partitions: &done });
        if !delayed.is_empty() {
            self.effects.push_back(Effect::WriteMarkers(Ended { partitions: delayed, ..ended.clone() }));
        }
    }

    /// Writes a marker. A rejected marker is not needed, because the transaction has already ended in that partition.
    fn mark(&mut self, partition: usize, ended: &Ended) {
        if !self.partitions[partition].mark(ended) || partition != GROUP {
            return;
        }
        let Producer { id, epoch } = ended.producer;
        let end = EndTransaction { committed: ended.committed, coordinator_epoch: 0 };
        let mut batch = end.marker(id, epoch, 0).build().expect("a marker");
        let harness = self.group();
        BatchMut::parse(&mut batch).expect("a marker").set_base_offset(harness.log.end_offset().0);
        harness.log.batches.push(batch);
        let end_offset = harness.log.end_offset();
        harness.runtime.transaction_ended(id, ended.committed, end_offset);
        harness.drive();
        let offsets = self.uncommitted_offsets.remove(&id).unwrap_or_default();
        if ended.committed {
            self.offsets.extend(offsets);
        }
    }

    pub(super) fn let_time_pass(&mut self, rng: &mut fastrand::Rng) {
        let ms = [1, RETRY_MS, 2 * TIMEOUTS_INTERVAL_MS][rng.usize(..3)];
        self.harness().advance(ms);
        self.settle();
    }

    /// Moves the wall clock by a random jump.
    pub(super) fn jump(&mut self, rng: &mut fastrand::Rng) {
        let ms = [-2_000_000, -1_500, 1_500, 2_000_000][rng.usize(..4)];
        self.harness().log.now.wall_ms += ms;
    }

    pub(super) fn toggle_faults(&mut self, rng: &mut fastrand::Rng) {
        let (fails, commits) = (rng.u32(..3) == 0, rng.u32(..3) > 0);
        self.settle();
        let log = &mut self.harness().log;
        log.failure = fails.then_some(ErrorCode::KAFKA_STORAGE_ERROR);
        log.commits = commits;
        self.harness().drive();
        self.settle();
    }

    /// Crashes and restarts. Only committed batches are guaranteed to survive.
    pub(super) fn restart(&mut self, rng: &mut fastrand::Rng) {
        self.pending.clear();
        self.responses.clear();
        self.effects.clear();
        self.partitions.iter_mut().for_each(Data::restart);
        self.group = self.group.take().map(Harness::restart);
        let mut harness = self.harness.take().expect("there is one restart at a time");
        let written = harness.log.batches.len();
        let acknowledged = if harness.log.commits { written } else { self.committed };
        harness.log.batches.truncate(rng.usize(acknowledged..=written));
        harness.log.failure = None;
        self.harness = Some(harness.restart());
        self.settle();
    }

    /// Stops all faults and advances time until all transactions have ended.
    pub(super) fn heal(&mut self, rng: &mut fastrand::Rng) {
        self.pending.clear();
        let log = &mut self.harness().log;
        (log.failure, log.commits) = (None, true);
        self.harness().drive();
        for _ in 0..6 {
            self.settle();
            while !self.effects.is_empty() {
                self.perform(rng, false);
                self.settle();
            }
            // Jump far enough that every transaction times out, even if the clock was set back.
            self.harness().log.now.wall_ms += 4_000_000;
            self.harness().advance(2 * TIMEOUTS_INTERVAL_MS);
        }
    }

    /// How transactions ended, by number and partition.
    pub(super) fn ends(&self) -> BTreeMap<(u64, usize), bool> {
        let of = |(at, partition): (usize, &Data)| {
            partition.ends.iter().map(|(transaction, end)| ((*transaction, at), *end)).collect::<Vec<_>>()
        };
        self.partitions.iter().enumerate().flat_map(of).collect()
    }

    /// Checks that no transaction is open and that the group has the committed offsets, also after a restart.
    pub(super) fn check(&mut self) {
        for (at, partition) in self.partitions.iter().enumerate() {
            let open = partition.open();
            assert!(open.is_empty(), "transactions {open:?} are open for ever in partition {at}");
        }
        for _ in 0..2 {
            for id in IDS {
                let expected = self.offsets.get(id).map_or(-1, |transaction| *transaction as i64);
                let offset = group::tests::fetch(self.group(), partition_of(id));
                assert_eq!(offset, expected, "the offset of {id}");
            }
            self.group = self.group.take().map(Harness::restart);
        }
    }
}

fn name(partition: usize) -> (milena_protocol::Str<'static>, i32) {
    ("t".into(), partition as i32)
}

/// The index of a transactional id.
fn partition_of(id: &str) -> i32 {
    IDS.iter().position(|known| *known == id).map_or(-1, |at| at as i32)
}

/// Seeds the log with producers that already have this epoch.
fn exhausted(mut harness: Partition, epoch: i16) -> Partition {
    for (number, id) in (0..).zip(IDS) {
        let known = Transaction {
            producer: at(number, epoch),
            timeout_ms: TIMEOUT_MS,
            ..Transaction::placeholder(number).next(State::CompleteCommit, 1_000_000)
        };
        let mut records = crate::Records::new(0, 1 << 20);
        records.put(&crate::transaction::key(id), &known.value(1), 1);
        for mut batch in records.finish().expect("a short record") {
            let end = harness.log.batches.last().map_or(0, |batch| Batch::parse(batch).expect("a batch").next_offset());
            BatchMut::parse(&mut batch).expect("a batch").set_base_offset(end);
            harness.log.batches.push(batch);
        }
    }
    harness.restart()
}
