//! The writes, replies and effects that an engine has produced and the runtime has not processed yet.

use std::collections::VecDeque;

use super::{Engine, Ticket};
use crate::records::Records;

/// The action to take after a write.
pub(crate) enum Then<E: Engine> {
    /// The write continues in the next batch.
    Nothing,
    Settle(E::After),
    Reply(Ticket, E::Reply),
}

/// One batch to append. An empty batch is a barrier that waits for the writes before it.
pub(crate) struct Write<E: Engine> {
    pub(crate) batch: Vec<u8>,
    /// Whether the batch is replayed into the engine once it is appended.
    pub(crate) replay: bool,
    pub(crate) then: Then<E>,
    /// The timers to set if the write fails, with their deadlines.
    pub(crate) ended_timers: Vec<(E::Timer, i64)>,
}

impl<E: Engine> Write<E> {
    fn new(batch: Vec<u8>, replay: bool, then: Then<E>) -> Self {
        Self { batch, replay, then, ended_timers: Vec::new() }
    }
}

/// The engine's pending outputs.
pub(crate) struct Outbox<E: Engine> {
    pub(crate) replies: Vec<(Ticket, E::Reply)>,
    pub(crate) effects: Vec<E::Effect>,
    pub(crate) awaiting: Vec<Ticket>,
    pub(crate) writes: VecDeque<Write<E>>,
    /// Continuations of writes that could not be encoded into batches.
    pub(crate) failed: Vec<E::After>,
    /// The timers that the current event has ended, with their deadlines.
    pub(crate) ended_timers: Vec<(E::Timer, i64)>,
}

impl<E: Engine> Outbox<E> {
    pub(crate) fn new() -> Self {
        Self {
            replies: Vec::new(),
            effects: Vec::new(),
            awaiting: Vec::new(),
            writes: VecDeque::new(),
            failed: Vec::new(),
            ended_timers: Vec::new(),
        }
    }

    /// Queues the batches of a write. The last one has the continuation, and a write without records is a barrier.
    pub(crate) fn write(&mut self, records: Records, replay: bool, then: Then<E>) {
        let Ok(batches) = records.finish() else {
            if let Then::Settle(after) = then {
                self.failed.push(after);
            }
            return;
        };

        let mut writes: Vec<_> = batches.into_iter().map(|batch| Write::new(batch, replay, Then::Nothing)).collect();
        match writes.last_mut() {
            Some(last) => last.then = then,
            None => writes.push(Write::new(Vec::new(), replay, then)),
        }
        self.writes.extend(writes);
    }

    /// Queues a barrier, so that `then` waits for the commit of all earlier writes.
    pub(crate) fn wait(&mut self, then: Then<E>) {
        self.writes.push_back(Write::new(Vec::new(), false, then));
    }
}
