//! The logs of this broker's leaderless partitions. The heartbeats carry them to the controller, which compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_metadata::PartitionId;
use milena_protocol::messages::broker_heartbeat_request::LogReport;
use milena_protocol::messages::broker_heartbeat_response::WaitingElection;
use milena_types::{BrokerId, Offset};
use parking_lot::Mutex;

/// Limit on the logs in one heartbeat. The next one continues after them.
const MAX_REPORTS: usize = 10_000;

/// A log that waits for an election.
#[derive(Debug, Clone)]
pub struct LeaderlessLog {
    /// The topic's name.
    pub topic: Arc<str>,
    /// The report for the controller.
    pub report: LogReport<'static>,
    /// The highest high watermark that the replica has known.
    pub committed: Offset,
    /// The replicas that the controller waits for.
    pub awaited: Vec<BrokerId>,
    /// The replica that an unclean election would choose.
    pub best: Option<BrokerId>,
}

/// All such logs. No method waits for a log's lock.
#[derive(Default)]
pub struct LeaderlessLogs(Mutex<State>);

#[derive(Default)]
struct State {
    logs: BTreeMap<PartitionId, LeaderlessLog>,
    /// The logs that no heartbeat of the current round has carried.
    unsent: BTreeSet<PartitionId>,
    version: u64,
    are_all_doubtful: bool,
    /// The brokers that the last warning has named.
    awaited: BTreeSet<BrokerId>,
}

impl LeaderlessLogs {
    /// Replaces the logs. Returns whether a heartbeat should follow at once.
    pub(crate) fn replace(&self, mut logs: BTreeMap<PartitionId, LeaderlessLog>) -> bool {
        let mut state = self.0.lock();
        for (id, log) in &mut logs {
            log.report.is_intact &= !state.are_all_doubtful;

            // A log with an unchanged report keeps the controller's response to it.
            if let Some(known) = state.logs.remove(id).filter(|known| known.report == log.report) {
                *log = known;
            } else {
                state.unsent.insert(*id);
            }
        }
        state.unsent.retain(|id| logs.contains_key(id));
        state.logs = logs;

        let has_unsent = !state.unsent.is_empty();
        if has_unsent {
            state.version += 1;
        }
        has_unsent
    }

    /// Reports no log as intact in this run, because the files and the metadata may be from different times. A replica
    /// that is in sync again stays eligible until its process ends, and needs no report.
    pub fn mark_all_doubtful(&self) {
        let mut state = self.0.lock();
        state.are_all_doubtful = true;
        for log in state.logs.values_mut() {
            log.report.is_intact = false;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().logs.is_empty()
    }

    pub(crate) fn ids(&self) -> Vec<PartitionId> {
        self.0.lock().logs.keys().copied().collect()
    }

    /// Changes when a heartbeat should follow at once.
    pub fn version(&self) -> u64 {
        self.0.lock().version
    }

    /// The reports for the next heartbeat. They are repeated, because a new controller has none.
    pub fn next_reports(&self) -> Vec<LogReport<'static>> {
        let State { logs, unsent, .. } = &mut *self.0.lock();
        // A new round begins once the last one is complete, or with every heartbeat if one can carry all logs.
        if unsent.is_empty() || logs.len() <= MAX_REPORTS {
            unsent.extend(logs.keys());
        }

        let mut next = Vec::from_iter(unsent.iter().copied());
        // Incomplete replicas go first: without ELR, one that is not reported is elected.
        next.sort_by_key(|id| !logs[id].report.is_incomplete);
        *unsent = next.split_off(next.len().min(MAX_REPORTS)).into_iter().collect();
        next.iter().map(|id| logs[id].report.clone()).collect()
    }

    /// Records the controller's response.
    pub fn set_elections(&self, elections: &[WaitingElection<'_>]) {
        let mut state = self.0.lock();
        for log in state.logs.values_mut() {
            log.awaited.clear();
            log.best = None;
        }

        for election in elections {
            if let Some(log) = state.logs.get_mut(&(election.topic_id, election.partition)) {
                log.awaited = BrokerId::list_from_wire(&election.awaited).to_vec();
                log.best = BrokerId::from_wire(election.best);
            }
        }

        let awaited = state.logs.values().flat_map(|log| &log.awaited).copied().collect::<BTreeSet<_>>();
        if !awaited.is_empty() && awaited != state.awaited {
            tracing::warn!(
                partitions = elections.len(), brokers = ?awaited,
                "elections wait for brokers that may have more records; if those are gone for good, see `milena cluster recover`"
            );
        }
        state.awaited = awaited;
    }

    /// The number of logs whose election waits for a replica.
    pub fn waiting(&self) -> usize {
        self.0.lock().logs.values().filter(|log| !log.awaited.is_empty()).count()
    }

    /// All logs, by topic id and partition.
    pub fn list(&self) -> Vec<LeaderlessLog> {
        self.0.lock().logs.values().cloned().collect()
    }
}
