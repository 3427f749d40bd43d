//! Gives up the leaderships on a slow disk. Kafka would keep them, so nothing may be lost: the leader stops taking
//! writes, waits until its followers have all records, and only then reports its replicas as LOST.

use std::cell::RefCell;
use std::time::Duration;

use milena_metadata::{Image, PartitionId};
use milena_protocol::messages::PartitionChangeRecord;
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_replica::partition::Drain;
use milena_types::BrokerId;
use tokio::time::{Instant, sleep};

use super::policy::Cause;
use super::{Report, State, Withdrawal};
use crate::failover::{MAX_DRAIN, POLL_INTERVAL};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl Withdrawal {
    /// Sends the reports of the partitions that can be drained in time.
    pub(super) async fn hand_over(&self, reports: &[Report<'_>], state: &RefCell<State>) -> Result<(), ErrorCode> {
        // Without a controller, the writes would stop for nothing.
        if !self.failover.has_controller(self.storage.env().monotonic()) {
            return Err(ErrorCode::NOT_CONTROLLER);
        }

        let begin = |report: &Report<'_>| self.replica((report.topic.id, report.index)).ok().map(Drain::begin);
        let mut drains = Vec::from_iter(reports.iter().filter_map(|report| Some((*report, begin(report)?))));
        let deadline = Instant::now() + MAX_DRAIN;
        while !drains.iter_mut().all(|(_, drain)| drain.is_complete()) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }

        let undrained = drains.extract_if(.., |(_, drain)| !(drain.is_complete() && drain.confirm()));
        let undrained = Vec::from_iter(undrained.map(|(report, _)| report));
        back_off(&undrained, &mut state.borrow_mut());

        // The drains last until the partitions have resigned.
        let drained = Vec::from_iter(drains.iter().map(|(report, _)| *report));
        if drained.is_empty() {
            return Ok(());
        }
        state.borrow_mut().disks.has_resigned = true;
        self.failover.revoke_lease();
        let outcome = self.send_until_answered(&drained, state).await;
        self.failover.revoke_lease();

        let state = &mut *state.borrow_mut();
        match outcome {
            Ok(()) => state.handed_over.extend(drained.iter().map(|report| (report.topic.id, report.index))),
            Err(_) => back_off(&drained, state),
        }
        self.name_successors(state);
        outcome
    }

    /// A request without an answer may still be carried out, however late, so the writes must not resume.
    async fn send_until_answered(&self, reports: &[Report<'_>], state: &RefCell<State>) -> Result<(), ErrorCode> {
        let deadline = Instant::now() + self.metadata.config().broker_session_timeout();
        loop {
            match self.send(reports, state).await {
                Err(code) if code.is_retriable() || Instant::now() < deadline => sleep(RETRY_BACKOFF).await,
                outcome => return outcome,
            }
        }
    }

    /// Directs clients to the successors until this broker has read their elections. If its metadata log is on the slow
    /// disk too, that takes many fsyncs, during which a client that keeps asking this broker could not write.
    pub(super) fn name_successors(&self, state: &mut State) {
        if state.handed_over.is_empty() {
            return;
        }

        let image = self.metadata.image();
        let mut elections = Vec::new();
        state.handed_over.retain(|&id| {
            let election = self.unread_election(&image, id);
            let is_unread = election.is_some();
            elections.extend(election);
            is_unread
        });

        if !elections.is_empty()
            && let Ok((forecast, _)) = image.apply(&elections)
        {
            image.set_forecast(forecast);
        }
    }

    /// The controller elects the first replica that it can. If that was another one, clients learn it from this one.
    fn unread_election(&self, image: &Image, id: PartitionId) -> Option<MetadataRecord<'static>> {
        let (topic, partition_id, replica) = self.find(image, id).filter(|(.., replica)| replica.leads())?;
        self.replica(id).ok().filter(|partition| partition.check_leader(None).is_err())?;

        let in_sync = replica.successors(&replica.partition.isr);
        let leader = replica.partition.replicas.iter().find(|id| in_sync.contains(id))?.0;
        let isr = Some(BrokerId::list_to_wire(&in_sync).to_vec().into());
        Some(PartitionChangeRecord { topic_id: topic.id, partition_id, leader, isr, ..Default::default() }.into())
    }
}

/// Delays the next attempt, because each one turns producers away.
fn back_off(reports: &[Report<'_>], state: &mut State) {
    for report in reports {
        let history = state.histories.entry((report.topic.id, report.index)).or_default();
        history.withdrew(Cause::SlowDisk, state.watchdog.now);
    }
}
