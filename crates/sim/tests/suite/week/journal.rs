//! What has happened in a week, shared between the test and its clients.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::ops::Range;
use std::rc::Rc;

use milena_io::SimRng;
use tokio::time::{Instant, sleep};

use super::SECOND;
use crate::harms::Harms;
use crate::offsets::Offsets;
use crate::workload::pause;

/// Something that does not happen on Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    LostRecord,
    DuplicateRecord,
    /// A write with acks=1 has waited for other nodes than its leader.
    HeldWrite,
    ClientError,
    StaleOffset,
    CutFile,
    DamageReport,
    SecondCopy,
    DoctorFinding,
    LeaderNotBack,
}

/// Spans of time.
#[derive(Default)]
pub(super) struct Periods(RefCell<Vec<Range<Instant>>>);

impl Periods {
    pub(super) fn add(&self, period: Range<Instant>) {
        self.0.borrow_mut().push(period);
    }

    pub(super) fn overlap(&self, other: &Range<Instant>) -> bool {
        self.0.borrow().iter().any(|it| it.start <= other.end && other.start <= it.end)
    }
}

#[derive(Default)]
pub(super) struct Journal {
    /// Around the operator's leader changes, which may lose unreplicated records on Kafka too.
    pub(super) leader_changes: Periods,
    /// While a node was paused.
    pub(super) pauses: Periods,
    /// Whether topics are relayed by default. A write with acks=1 then waits for its commit.
    pub(super) has_relay: Cell<bool>,
    /// Most clients send nothing.
    pub(super) is_night: Cell<bool>,
    pub(super) is_over: Cell<bool>,
    pub(super) offsets: Rc<Offsets>,
    pub(super) harms: Harms<Harm>,
}

impl Journal {
    pub(super) fn report(&self, harm: Harm, detail: impl Display) {
        self.harms.report(harm, detail);
    }

    /// Waits less than `max_ms`, or until the morning. Returns whether a client should go on.
    pub(super) async fn next_turn(&self, rng: &mut SimRng, max_ms: u64) -> bool {
        pause(rng, max_ms).await;
        while self.is_night.get() {
            sleep(SECOND).await;
        }
        !self.is_over.get()
    }
}
