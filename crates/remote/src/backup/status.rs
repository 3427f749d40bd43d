//! The age and the failures of the cluster's backups as one broker knows them, and its own reasons for the next.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use milena_io::Clock;
use milena_metrics::{Collector, Exposition};
use milena_protocol::messages::describe_log_dirs_response::BackupReport;
use parking_lot::Mutex;

use super::Loss;

pub(crate) struct BackupStatus {
    clock: Arc<dyn Clock>,
    /// Zero if backups are off.
    interval: Duration,
    state: Mutex<State>,
    /// Whether this broker has deleted records of a tiered topic on request since its last backup.
    pub has_purged: AtomicBool,
    /// Whether the writer's task ends with a backup.
    pub wants_last: AtomicBool,
}

struct State {
    /// The time of the newest backup, or of the broker's start until it knows one.
    newest_ms: i64,
    failures: u64,
    problem: Option<String>,
    /// That of the newest backup, if this broker has written it.
    loss: Option<Loss>,
}

impl BackupStatus {
    pub(crate) fn new(clock: Arc<dyn Clock>, interval: Option<Duration>) -> Self {
        let state = State { newest_ms: clock.now_ms(), failures: 0, problem: None, loss: None };
        let (has_purged, wants_last) = Default::default();
        Self { clock, interval: interval.unwrap_or_default(), state: state.into(), has_purged, wants_last }
    }

    pub(crate) fn set_newest(&self, time_ms: i64) {
        self.state.lock().newest_ms = time_ms;
    }

    pub(crate) fn set_loss(&self, loss: Option<Loss>) {
        let previous = std::mem::replace(&mut self.state.lock().loss, loss);
        if let Some(Loss { backup, .. }) = loss.filter(|_| previous != loss) {
            tracing::warn!(
                backup,
                "the cluster has lost group offsets or schemas, or records that a share group had read; run `milena cluster restore --source own`"
            );
        }
    }

    /// Counts an attempt, and logs when failures begin or end.
    pub(crate) fn record(&self, problem: Option<String>) {
        let mut state = self.state.lock();
        match (&state.problem, &problem) {
            (Some(_), None) => tracing::info!("backups of the cluster succeed again"),
            (None, Some(error)) => tracing::warn!(%error, "cannot back up the cluster; this will be retried"),
            _ => {}
        }
        state.failures += u64::from(problem.is_some());
        state.problem = problem;
    }

    pub(crate) fn report(&self) -> BackupReport<'static> {
        let state = self.state.lock();
        BackupReport {
            interval_ms: self.interval.as_millis().try_into().unwrap_or(i64::MAX),
            age_ms: self.clock.now_ms().saturating_sub(state.newest_ms).max(0),
            problem: state.problem.clone().unwrap_or_default().into(),
            before_loss: state.loss.map_or(0, |loss| loss.backup.cast_signed()),
        }
    }
}

impl Collector for BackupStatus {
    fn collect(&self, out: &mut Exposition) {
        if self.interval.is_zero() {
            return;
        }
        let BackupReport { age_ms, problem, .. } = self.report();
        out.gauge("milena_remote_backup_age_seconds", "Age of the newest backup.").value(age_ms as f64 / 1e3);
        out.gauge("milena_remote_backup_interval_seconds", "Time between backups.").value(self.interval.as_secs_f64());
        out.gauge("milena_remote_backup_failing", "1 if the last backup failed or was incomplete.")
            .value(u64::from(!problem.is_empty()));
        out.counter("milena_remote_backup_failures_total", "Backups that failed or were incomplete.")
            .value(self.state.lock().failures);
    }
}
