//! The metrics of the metadata log's records, and of the Raft requests that this node sends.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use milena_metrics::{Collector, Counter, Exposition, Window};
use milena_quorum::MetadataLog;
use milena_runtime::Env;
use milena_types::Offset;

/// The frames of one direction.
#[derive(Default)]
pub(super) struct Frames {
    count: Counter,
    bytes: Counter,
}

impl Frames {
    /// `frame` lacks its size prefix.
    pub(super) fn add(&self, frame: &[u8]) {
        self.count.add(1);
        self.bytes.add((size_of::<i32>() + frame.len()) as u64);
    }
}

pub(super) struct Traffic {
    pub(super) requests: Frames,
    pub(super) responses: Frames,
    env: Env,
    started: Duration,
    records: Mutex<Records>,
}

#[derive(Default)]
struct Records {
    totals: Totals,
    window: Window<Totals>,
    /// The end offset and the start time of each uncommitted round. A leader that cannot commit resigns, which bounds them.
    uncommitted: VecDeque<(Offset, Duration)>,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    uptime: Duration,
    appended: i64,
    fetched: i64,
    commits: u64,
    commit_time: Duration,
}

impl Traffic {
    pub(super) fn new(env: &Env) -> Arc<Self> {
        env.metrics().register(Arc::new(Self {
            requests: Frames::default(),
            responses: Frames::default(),
            env: env.clone(),
            started: env.monotonic(),
            records: Mutex::default(),
        }))
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the records that a Fetch response has added to a log that ended at `before`.
    pub(super) fn on_fetched(&self, before: Offset, log: &MetadataLog) {
        self.records().totals.fetched += (log.end_offset().0 - before.0).max(0);
    }

    /// The argument for [`end_round`](Self::end_round).
    pub(super) fn begin_round(&self, log: &MetadataLog) -> (Offset, Duration) {
        (log.end_offset(), self.env.monotonic())
    }

    /// Counts the records that a leader has appended in a round, and times the commits.
    pub(super) fn end_round(&self, (before, began): (Offset, Duration), log: &MetadataLog) {
        let Records { totals, uncommitted, .. } = &mut *self.records();
        if !log.engine().is_leader() {
            return uncommitted.clear();
        }
        if log.end_offset() > before {
            totals.appended += log.end_offset().0 - before.0;
            uncommitted.push_back((log.end_offset(), began));
        }
        let committed = uncommitted.partition_point(|(end, _)| *end <= log.high_watermark());
        for (_, began) in uncommitted.drain(..committed) {
            totals.commits += 1;
            totals.commit_time += self.env.monotonic() - began;
        }
    }
}

impl Collector for Traffic {
    fn collect(&self, out: &mut Exposition) {
        for (name, help, counter) in [
            ("request", "Raft requests sent.", &self.requests.count),
            ("outgoing_byte", "Bytes of the Raft requests sent.", &self.requests.bytes),
            ("response", "Raft responses received.", &self.responses.count),
            ("incoming_byte", "Bytes of the Raft responses received.", &self.responses.bytes),
        ] {
            out.counter(&format!("kafka_server_raft_channel_metrics_{name}_total"), help).value(counter.get());
        }
        let Records { totals, window, .. } = &mut *self.records();
        totals.uptime = self.env.monotonic() - self.started;
        let before = window.advance(out.now, totals);
        let rate = |records: i64| records as f64 / (totals.uptime - before.uptime).as_secs_f64().max(1.0);
        let commit_ms = (totals.commit_time - before.commit_time).as_secs_f64() * 1e3;
        let commits = (totals.commits - before.commits).max(1) as f64;
        for (name, help, value) in [
            (
                "append_records_rate",
                "Records appended per second as the leader.",
                rate(totals.appended - before.appended),
            ),
            ("fetch_records_rate", "Records fetched per second.", rate(totals.fetched - before.fetched)),
            ("commit_latency_avg", "Recent time in ms from an append to its commit.", commit_ms / commits),
        ] {
            out.gauge(&format!("kafka_server_raft_metrics_{name}"), help).value(value);
        }
    }
}
