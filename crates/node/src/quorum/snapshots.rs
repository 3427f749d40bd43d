//! Takes snapshots of the metadata when they are due. A large one takes longer than the quorum's timeouts allow a replica
//! to be silent, so only the only voter writes it on the quorum's thread.

use std::future::pending;
use std::time::Duration;

use milena_quorum::{MetadataLog, QuorumError, SnapshotId};
use milena_runtime::{Env, ThreadPool};
use tokio::sync::oneshot;

/// Backoff after a snapshot has failed.
const BACKOFF: Duration = Duration::from_secs(60);

pub(super) type Written = Result<SnapshotId, QuorumError>;

pub(crate) struct Snapshots {
    env: Env,
    pool: ThreadPool,
    writing: Option<oneshot::Receiver<Written>>,
    not_before: Duration,
}

impl Snapshots {
    pub(crate) fn new(env: &Env) -> Self {
        Self { env: env.clone(), pool: env.pool("snapshot", 1).resident(), writing: None, not_before: Duration::ZERO }
    }

    pub(crate) fn take_if_due(&mut self, log: &mut MetadataLog) {
        let now_ms = self.env.now_ms();
        if self.writing.is_some() || self.env.monotonic() < self.not_before || !log.is_snapshot_due(now_ms) {
            return;
        }
        // While this node's broker starts or stops, a snapshot on this thread would delay it.
        let is_busy = log.image().cluster().broker(log.options().node_id).is_some_and(|broker| !broker.is_active());
        if !log.is_only_voter() {
            let (write, (done, written)) = (log.begin_snapshot(now_ms), oneshot::channel());
            self.pool.run(move || drop(done.send(write())));
            self.writing = Some(written);
        } else if !is_busy {
            self.check(log.snapshot(now_ms).map(drop));
        }
    }

    /// Waits for a snapshot that is written in the background. [`finish`](Self::finish) must follow.
    pub(super) async fn written(&mut self) -> Written {
        let Some(written) = &mut self.writing else { return pending().await };
        written.await.expect("writing a snapshot does not panic")
    }

    pub(super) fn finish(&mut self, log: &mut MetadataLog, written: Written) {
        self.writing = None;
        self.check(written.and_then(|id| log.finish_snapshot(id, self.env.now_ms())));
    }

    /// Waits until no file is being written.
    pub(super) fn stop(&self) {
        self.pool.stop();
    }

    fn check(&mut self, result: Result<(), QuorumError>) {
        if let Err(error) = result {
            tracing::error!(%error, "cannot write a metadata snapshot");
            self.not_before = self.env.monotonic() + BACKOFF;
        }
    }
}
