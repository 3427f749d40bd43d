//! The elections that the controller starts by itself: of preferred leaders, and of unclean leaders for topics that
//! came to allow them while a partition was leaderless. A timer runs only while some partition may need it.

use std::time::Duration;

use milena_config::BrokerConfig;
use milena_metadata::{Delta, Image, PartitionId, PartitionSet};

use super::change::{Election, PartitionChangeBuilder};
use crate::view::{Records, View};

/// Limit on the elections of one step, so that requests are served in between.
const MAX_ELECTIONS: usize = 1000;

pub(crate) struct PeriodicElections(Vec<Timer>);

struct Timer {
    election: Election,
    interval: Duration,
    due_at: Option<Duration>,
    /// Where the next step continues, so that a pass visits each partition once.
    resume_at: PartitionId,
}

impl PeriodicElections {
    pub(crate) fn new(config: &BrokerConfig, image: &Image, now: Duration) -> Self {
        let timer = |election, interval| Timer { election, interval, due_at: None, resume_at: PartitionId::default() };
        let rebalances = config.auto_leader_rebalance_enable();
        // An online election is unclean for the topics that allow it.
        let unclean = timer(Election::Online, config.unclean_leader_election_interval());
        let preferred = timer(Election::Preferred, config.leader_imbalance_check_interval());

        let mut elections = Self([unclean].into_iter().chain(rebalances.then_some(preferred)).collect());
        for timer in &mut elections.0 {
            timer.watch(image, now);
        }
        elections
    }

    /// Starts the timers that the changed partitions need.
    pub(crate) fn watch_changed(&mut self, image: &Image, delta: &Delta, now: Duration) {
        if !delta.topics.changed.is_empty() {
            for timer in &mut self.0 {
                timer.watch(image, now);
            }
        }
    }

    /// Runs the unclean elections at `time`, unless they are due earlier.
    pub(crate) fn schedule_unclean(&mut self, time: Duration) {
        for timer in self.0.iter_mut().filter(|timer| timer.election == Election::Online) {
            timer.due_at = Some(timer.due_at.map_or(time, |due_at| due_at.min(time)));
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        self.0.iter().filter_map(|timer| timer.due_at).min()
    }

    /// The records of one timer that is due.
    pub(crate) fn run_due(&mut self, view: View<'_>, now: Duration) -> Records {
        let due = self.0.iter_mut().find(|timer| timer.due_at.is_some_and(|at| at <= now));
        let Some(timer) = due else { return Records::new() };
        timer.run(view, now)
    }
}

impl Timer {
    fn candidates(&self) -> PartitionSet {
        if self.election == Election::Preferred { PartitionSet::Imbalanced } else { PartitionSet::Leaderless }
    }

    /// Starts the timer if it is not running, and some partition may need its election.
    fn watch(&mut self, image: &Image, now: Duration) {
        if self.due_at.is_none() && image.topics().partitions_in(self.candidates()).next().is_some() {
            self.due_at = Some(now.saturating_add(self.interval));
        }
    }

    fn run(&mut self, view: View<'_>, now: Duration) -> Records {
        let from = std::mem::take(&mut self.resume_at);
        let mut records = Records::new();
        for (topic, index, partition) in view.image.topics().partitions_from(self.candidates(), from) {
            // The timer stays due, so the next step continues the pass.
            if records.len() == MAX_ELECTIONS {
                self.resume_at = (topic.id, index);
                return records;
            }

            let builder = PartitionChangeBuilder::new(view, topic, index, partition);
            if let Some(change) = builder.election(self.election).build()
                && change.sets_leader()
            {
                records.push(change.into());
            }
        }

        // If there are records, `watch_changed` restarts the timer, with the image that has them.
        self.due_at = None;
        if records.is_empty() {
            self.watch(view.image, now);
        }
        records
    }
}
