//! The follower's side of an incremental fetch session (KIP-227). After the first request, a request names only the
//! partitions whose position has changed, so an idle partition costs nothing.
//!
//! The session is either *full* (epoch 0), and its next request names all partitions, or *incremental*. A response
//! with a session id makes it incremental. An error or a lost response makes it full again.
//!
//! # Example
//!
//! 1. The full request names partition A at offset 100 and B at 50. The response has the session id 7, and the
//!    records 100 to 104 of A.
//! 2. The request with epoch 1 names only A, at 105.
//! 3. Its response is lost. The next request has epoch 0, replaces session 7, and names B at 50 and A at 105.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;

use milena_protocol::Uuid;
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use milena_types::LeaderEpoch;
use rustc_hash::FxHashMap;

use crate::partition::follower::FetchPosition;

/// A topic id and a partition index.
pub(super) type PartitionId = (Uuid, i32);

/// The session id of a leader that keeps no session.
const NO_SESSION: i32 = 0;
/// The epoch of a full request, which replaces the session that it names.
const FULL: i32 = 0;

/// A full request may name this many partitions for each one that is its reason, and this many in any case.
const RESTART_RATIO: usize = 8;
const CHEAP_PARTITIONS: usize = 1000;

/// The partitions to fetch, and what the leader knows of them.
#[derive(Default)]
pub struct FetchSession {
    id: i32,
    epoch: i32,
    /// Each position, and the value of `responses` when it last changed.
    positions: FxHashMap<PartitionId, (FetchPosition, u64)>,
    /// Added or moved since the last request.
    changed: Vec<PartitionId>,
    /// Removed since the last request.
    forgotten: BTreeSet<PartitionId>,
    /// The responses so far, in all sessions.
    responses: u64,
    /// Whether a response has arrived since the last restart.
    is_established: bool,
}

impl FetchSession {
    /// Whether there is no partition.
    pub fn is_empty(&self) -> bool {
        self.positions.is_empty()
    }

    /// Whether no response has arrived since the session began or restarted.
    pub fn is_new(&self) -> bool {
        !self.is_established
    }

    /// Whether a restart is worth its cost, if it lets this many partitions begin sooner. Otherwise, creating topics
    /// would take time in the square of their number.
    pub(super) fn is_worth_restart(&self, partitions: usize) -> bool {
        self.positions.len() <= CHEAP_PARTITIONS.max(partitions * RESTART_RATIO)
    }

    /// Whether a removed partition should return only after the next request, because it would restart the session.
    pub(super) fn postpones(&self, id: PartitionId) -> bool {
        self.epoch != FULL && self.forgotten.contains(&id) && !self.is_worth_restart(self.forgotten.len())
    }

    /// From where a partition is fetched.
    pub fn position(&self, id: PartitionId) -> Option<FetchPosition> {
        self.positions.get(&id).map(|(position, _)| *position)
    }

    /// Adds a partition, or changes its position.
    pub fn set(&mut self, id: PartitionId, position: FetchPosition) {
        match self.positions.entry(id) {
            Entry::Occupied(entry) if entry.get().0 == position => return,
            entry => {
                entry.insert_entry((position, self.responses));
            }
        }
        self.changed.push(id);

        if self.forgotten.contains(&id) {
            // The leader would not repeat the high watermark of a response that was discarded.
            self.restart();
        }
    }

    /// Stops fetching a partition.
    pub fn remove(&mut self, id: PartitionId) {
        if self.positions.remove(&id).is_some() {
            self.forgotten.insert(id);
        }
    }

    /// Makes the next request a full one. Call it when a response is lost or has an error.
    pub fn restart(&mut self) {
        self.epoch = FULL;
        self.is_established = false;
        self.forgotten.clear();
    }

    /// Notes a successful response with this session id.
    pub fn advance(&mut self, id: i32) {
        let is_kept = id != NO_SESSION && (self.epoch == FULL || id == self.id);
        self.epoch = if is_kept { self.epoch.checked_add(1).unwrap_or(1) } else { FULL };
        self.id = id;
        self.is_established = true;
        self.responses += 1;
    }

    /// The session's part of the next request. [`advance`](Self::advance) or [`restart`](Self::restart) must follow.
    pub fn request(&mut self, partition_max_bytes: i32) -> FetchRequest<'static> {
        if self.epoch == FULL {
            self.forgotten.clear();
            self.changed.clear();
            // The leader fills a response in this order, so the partitions that were served last come last.
            let mut order = Vec::from_iter(self.positions.iter().map(|(id, (_, served))| (*served, *id)));
            order.sort_unstable();
            self.changed.extend(order.into_iter().map(|(_, id)| id));
        } else {
            self.changed.sort_unstable();
            self.changed.dedup();
        }

        let mut topics = FetchTopic::list();
        for ids in self.changed.chunk_by(|one, other| one.0 == other.0) {
            let mut partitions = FetchPartition::list();
            // A partition that was removed since its change has no position.
            partitions.extend(
                ids.iter().filter_map(|id| Some(fetch_partition(id.1, self.position(*id)?, partition_max_bytes))),
            );
            if !partitions.is_empty() {
                topics.push(FetchTopic { topic_id: ids[0].0, partitions, ..FetchTopic::default() });
            }
        }
        self.changed.clear();
        self.changed.shrink_to(CHEAP_PARTITIONS);

        FetchRequest {
            session_id: self.id,
            session_epoch: self.epoch,
            topics,
            forgotten_topics_data: if self.forgotten.is_empty() { Vec::new() } else { self.take_forgotten() },
            ..FetchRequest::default()
        }
    }

    #[cold]
    fn take_forgotten(&mut self) -> Vec<ForgottenTopic<'static>> {
        let forgotten = Vec::from_iter(std::mem::take(&mut self.forgotten));
        let topics = forgotten.chunk_by(|one, other| one.0 == other.0).map(|ids| ForgottenTopic {
            topic_id: ids[0].0,
            partitions: ids.iter().map(|id| id.1).collect(),
            ..ForgottenTopic::default()
        });
        topics.collect()
    }
}

fn fetch_partition(index: i32, position: FetchPosition, partition_max_bytes: i32) -> FetchPartition {
    FetchPartition {
        partition: index,
        current_leader_epoch: position.leader_epoch.0,
        fetch_offset: position.offset.0,
        last_fetched_epoch: LeaderEpoch::to_wire(position.last_epoch),
        log_start_offset: position.log_start.0,
        partition_max_bytes,
        ..FetchPartition::default()
    }
}

#[cfg(test)]
mod tests {
    use milena_types::Offset;

    use super::*;

    fn set(session: &mut FetchSession, index: i32, offset: i64) {
        let (offset, log_start) = (Offset(offset), Offset::ZERO);
        session.set(
            (Uuid::ONE, index),
            FetchPosition { leader_epoch: LeaderEpoch(0), offset, last_epoch: None, log_start },
        );
    }

    /// The session epoch, the partitions and the forgotten partitions of the next request.
    fn request(session: &mut FetchSession) -> (i32, Vec<i32>, Vec<i32>) {
        let request = session.request(1);
        let partitions = request.topics.iter().flat_map(|topic| &topic.partitions).map(|it| it.partition);
        let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| topic.partitions.to_vec());
        (request.session_epoch, partitions.collect(), forgotten.collect())
    }

    #[test]
    fn a_large_session_is_restarted_only_for_many_partitions() {
        for (size, removed, is_postponed) in [(1000, 1, false), (9000, 1, true), (9000, 999, true), (9000, 1000, false)]
        {
            let mut session = FetchSession::default();
            (0..size).for_each(|index| set(&mut session, index, 0));
            request(&mut session);
            session.advance(7);
            (0..removed).for_each(|index| session.remove((Uuid::ONE, index)));
            assert_eq!(session.postpones((Uuid::ONE, 0)), is_postponed, "{removed} of {size}");
            request(&mut session);
            session.advance(7);
            assert!(!session.postpones((Uuid::ONE, 0)));
            set(&mut session, 0, 0);
            assert_eq!(request(&mut session), (2, vec![0], vec![]));
        }
    }

    #[test]
    fn a_full_request_has_the_last_served_partition_last_also_after_a_restart() {
        let mut session = FetchSession::default();
        (0..5).for_each(|_| session.advance(NO_SESSION));
        set(&mut session, 1, 0);
        session.restart();
        session.advance(NO_SESSION);
        set(&mut session, 0, 7);
        assert_eq!(request(&mut session), (FULL, vec![1, 0], vec![]));
    }

    #[test]
    fn a_partition_that_returns_before_it_is_forgotten_restarts_the_session() {
        let mut session = FetchSession::default();
        (0..3).for_each(|index| set(&mut session, index, 0));
        assert_eq!(request(&mut session), (FULL, vec![0, 1, 2], vec![]));
        session.advance(9);
        session.remove((Uuid::ONE, 0));
        assert_eq!(request(&mut session), (1, vec![], vec![0]));
        session.advance(9);
        session.remove((Uuid::ONE, 1));
        set(&mut session, 1, 0);
        assert_eq!(request(&mut session), (FULL, vec![2, 1], vec![]));
    }
}
