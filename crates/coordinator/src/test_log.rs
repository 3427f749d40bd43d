//! An in-memory partition for tests: appends, a high watermark that may lag, failures, a clock, and replies by ticket.

use std::collections::BTreeMap;

use milena_protocol::ErrorCode;
use milena_records::{Batch, BatchMut, Compression};
use milena_types::Offset;

use crate::engine::{Engine, Input, Now, Ticket};
use crate::load::Loader;
use crate::runtime::Runtime;

/// The partition state that survives a crash, and the clock.
pub(crate) struct TestLog {
    pub(crate) batches: Vec<Vec<u8>>,
    pub(crate) now: Now,
    /// If set, every append fails with this error.
    pub(crate) failure: Option<ErrorCode>,
    /// How many of the next appends fail with NOT_ENOUGH_REPLICAS.
    pub(crate) rejections: u32,
    /// Whether appends are committed immediately.
    pub(crate) commits: bool,
    pub(crate) rng: fastrand::Rng,
}

impl TestLog {
    pub(crate) fn new() -> Self {
        Self {
            batches: Vec::new(),
            now: Now { wall_ms: 1_000_000, ticks_ms: 0 },
            failure: None,
            rejections: 0,
            commits: true,
            rng: fastrand::Rng::with_seed(1),
        }
    }

    pub(crate) fn end_offset(&self) -> Offset {
        self.batches.last().map_or(Offset(0), |batch| Offset(Batch::parse(batch).unwrap().next_offset()))
    }

    /// The highest number of records in a batch.
    pub(crate) fn largest_batch(&self) -> i64 {
        self.batches.iter().map(|batch| Batch::parse(batch).unwrap().count().into()).max().unwrap_or(0)
    }

    fn append(&mut self, batch: &mut [u8]) -> Result<(), ErrorCode> {
        if let Some(error) = self.failure {
            return Err(error);
        }
        if self.rejections > 0 {
            self.rejections -= 1;
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS);
        }
        BatchMut::parse(batch).unwrap().set_base_offset(self.end_offset().0);
        self.batches.push(batch.to_vec());
        Ok(())
    }
}

/// An engine running on a [`TestLog`].
pub(crate) struct Harness<E: Engine> {
    pub(crate) log: TestLog,
    pub(crate) runtime: Runtime<E>,
    pub(crate) settings: E::Settings,
    pub(crate) replies: BTreeMap<Ticket, E::Reply>,
    /// Effects that the engine has requested.
    pub(crate) effects: Vec<E::Effect>,
    next_ticket: u64,
}

macro_rules! input {
    ($settings:expr, $log:expr, $random:ident) => {
        Input {
            now: $log.now,
            settings: &$settings,
            compression: Compression::None,
            max_batch_bytes: 1 << 20,
            random: &mut $random,
        }
    };
}

impl<E: Engine + Default> Harness<E> {
    /// Loads the log.
    pub(crate) fn load(mut log: TestLog, settings: E::Settings) -> Self {
        let mut loader = Loader::new(E::default(), 1 << 20);
        for batch in &log.batches {
            loader.replay(&Batch::parse(batch).unwrap()).unwrap();
        }
        let mut rng = log.rng.fork();
        let mut random = |bytes: &mut [u8]| rng.fill(bytes);
        let runtime = loader.finish(&mut input!(settings, log, random));
        let mut harness =
            Self { log, runtime, settings, replies: BTreeMap::new(), effects: Vec::new(), next_ticket: 0 };
        harness.log.commits = true;
        harness.drive();
        harness
    }

    /// Simulates a restart by reloading the log.
    pub(crate) fn restart(self) -> Self {
        Self::load(self.log, self.settings)
    }

    /// Sends a request to the engine.
    pub(crate) fn send(&mut self, request: E::Request<'_>) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        let mut rng = self.log.rng.fork();
        let mut random = |bytes: &mut [u8]| rng.fill(bytes);
        self.runtime.request(&mut input!(self.settings, self.log, random), ticket, request);
        self.drive();
        ticket
    }

    pub(crate) fn is_cheap(&self, request: &E::Request<'_>) -> bool {
        self.runtime.engine().is_cheap(request, &self.settings, self.log.now)
    }

    /// Whether it is cheap to commit the whole log.
    pub(crate) fn is_cheap_to_commit(&self) -> bool {
        self.runtime.is_cheap_to_commit(self.log.end_offset())
    }

    /// Sends a request and expects an immediate reply.
    pub(crate) fn call(&mut self, request: E::Request<'_>) -> E::Reply {
        let ticket = self.send(request);
        self.reply(ticket).expect("an immediate reply")
    }

    pub(crate) fn reply(&mut self, ticket: Ticket) -> Option<E::Reply> {
        self.replies.remove(&ticket)
    }

    /// Advances the clock, firing timers in order.
    pub(crate) fn advance(&mut self, ms: i64) {
        let end = self.log.now.ticks_ms + ms;
        while let Some(at) = self.runtime.next_deadline().filter(|at| *at <= end) {
            let step = (at - self.log.now.ticks_ms).max(0);
            self.log.now.ticks_ms += step;
            self.log.now.wall_ms += step;
            // Like a real driver, append one timer's writes before firing the next.
            while self.fire() {
                self.drive();
            }
        }
        self.log.now.wall_ms += end - self.log.now.ticks_ms;
        self.log.now.ticks_ms = end;
    }

    /// Fires one timer that is due, if there is one.
    pub(crate) fn fire(&mut self) -> bool {
        let mut rng = self.log.rng.fork();
        let mut random = |bytes: &mut [u8]| rng.fill(bytes);
        self.runtime.fire(&mut input!(self.settings, self.log, random))
    }

    /// Appends the pending writes and collects replies and effects.
    pub(crate) fn drive(&mut self) {
        let mut rng = self.log.rng.fork();
        let mut random = |bytes: &mut [u8]| rng.fill(bytes);
        loop {
            while let Some(batch) = self.runtime.next_write() {
                let outcome = self.log.append(batch);
                self.runtime.written(&mut input!(self.settings, self.log, random), outcome);
            }
            if self.log.commits {
                let end = self.log.end_offset();
                self.runtime.committed(&mut input!(self.settings, self.log, random), end);
            }
            // A commit's continuation may write again.
            if self.runtime.next_write().is_none() {
                break;
            }
        }
        self.runtime.engine().assert_invariants();
        self.replies.extend(self.runtime.take_replies());
        self.effects.extend(self.runtime.take_effects());
    }
}
