//! A session's rebalance, which runs in the background and removes its throttle however it ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Admin, Error, TopicPartition};
use milena_operations::cluster_state::topics;
use milena_operations::rebalance::{Event, Moves, Proposal, execute};
use milena_operations::throttle::Throttled;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::{PageError, Result};
use crate::oidc::Grant;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Rebalance {
    /// The last plan that was shown. A form cannot hold a large one, and planning again could give another.
    pub(crate) preview: Mutex<Option<Proposal>>,
    /// The last rebalance that was started.
    job: Mutex<Option<Arc<Job>>>,
}

#[derive(Clone, Default)]
pub(crate) struct Progress {
    pub(crate) is_running: bool,
    pub(crate) is_cancelled: bool,
    pub(crate) moved: usize,
    pub(crate) total: usize,
    /// The partitions whose preferred leader was not in sync.
    pub(crate) leaders_kept: usize,
    /// The throttle in bytes per second.
    pub(crate) rate: Option<i64>,
    pub(crate) errors: Vec<String>,
}

struct Job(watch::Sender<Progress>);

impl Rebalance {
    pub(crate) fn progress(&self) -> Option<Progress> {
        self.job.lock().as_ref().map(|job| job.0.borrow().clone())
    }

    pub(crate) fn start(
        &self,
        admin: &Admin,
        grant: Option<Arc<Grant>>,
        moves: Moves,
        rate: Option<i64>,
    ) -> Result<()> {
        let mut last = self.job.lock();
        if last.as_ref().is_some_and(|job| job.0.borrow().is_running) {
            return Err(PageError::invalid("A rebalance is already running. Wait for it, or cancel it."));
        }
        let total = moves.in_progress.len() + moves.target.len();
        let job = Arc::new(Job(watch::Sender::new(Progress { is_running: true, total, rate, ..Progress::default() })));
        *last = Some(Arc::clone(&job));
        // Its own connections outlive the session, and block no page while they wait for the controller.
        let admin = admin.detached();
        tokio::task::spawn_local(async move {
            job.run(&admin, &moves, rate).await;
            // Until here, the token is refreshed.
            drop(grant);
        });
        Ok(())
    }

    pub(crate) fn cancel(&self) -> Result<()> {
        let running = self.job.lock().clone().filter(|job| job.0.borrow().is_running);
        let job = running.ok_or_else(|| PageError::invalid("No rebalance is running."))?;
        job.0.send_modify(|it| it.is_cancelled = true);
        Ok(())
    }
}

impl Job {
    async fn run(&self, admin: &Admin, moves: &Moves, rate: Option<i64>) {
        let mut report = |event| match event {
            Event::Moved(count) => self.0.send_modify(|it| it.moved += count),
            Event::LeaderKept(_) => self.0.send_modify(|it| it.leaders_kept += 1),
            // Other pages show the state of the brokers and partitions.
            Event::Blocked(_) | Event::Remaining(_) => {}
        };
        let mut changes = self.0.subscribe();
        let mut is_done = tokio::select! {
            outcome = execute(admin, moves, rate, &mut report) => {
                outcome.inspect_err(|error| self.fail(format!("The rebalance failed: {error}"))).is_ok()
            }
            _ = changes.wait_for(|it| it.is_cancelled) => false,
        };
        while !is_done {
            // The first pause lets the brokers learn of a throttle that was just set.
            tokio::time::sleep(POLL_INTERVAL).await;
            is_done = match self.clean_up(admin, moves, rate).await {
                Ok(is_done) => is_done,
                Err(error) if error.is_retriable() => false,
                Err(error) => {
                    self.fail(format!("Started moves may continue with their throttle: {error}"));
                    true
                }
            };
        }
        self.0.send_modify(|it| it.is_running = false);
        admin.client().close(Duration::ZERO).await;
    }

    /// Cancels the started moves on request, and removes the throttle once they have ended. Returns whether they have.
    async fn clean_up(&self, admin: &Admin, moves: &Moves, rate: Option<i64>) -> Result<bool, Error> {
        let moving =
            admin.list_reassignments().await?.into_iter().map(|it| TopicPartition::new(it.topic, it.partition));
        let started: Vec<_> = moving.filter(|name| moves.target.contains_key(name)).collect();
        let has_ended = started.is_empty();
        let is_cancelled = self.0.borrow().is_cancelled;
        if has_ended && rate.is_some() {
            Throttled::read(admin, &topics(admin).await?).await?.clear(admin).await?;
        } else if !has_ended && is_cancelled {
            // A move that cannot be cancelled is listed again in the next round.
            admin
                .alter_reassignments(&started.into_iter().map(|name| (name, None)).collect::<BTreeMap<_, _>>(), true)
                .await?;
        }
        Ok(has_ended)
    }

    fn fail(&self, error: String) {
        tracing::warn!(?error, "console rebalance failed");
        self.0.send_modify(|it| it.errors.push(error));
    }
}
