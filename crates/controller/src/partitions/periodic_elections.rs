//! The elections that the controller starts by itself: of preferred leaders, and of unclean leaders for topics that
//! came to allow them while a partition was leaderless. A timer runs only while some partition may need it.

use std::time::Duration;

use milena_config::BrokerConfig;
use milena_config::value::Value;
use milena_metadata::{Delta, Image, Partition};

use super::change::{Election, PartitionChangeBuilder};
use crate::view::{Records, View};

/// Limit on the elections of one step, so that requests are served in between.
const MAX_ELECTIONS: usize = 1000;

pub(crate) struct PeriodicElections(Vec<Timer>);

struct Timer {
    election: Election,
    interval: Duration,
    due_at: Option<Duration>,
}

impl PeriodicElections {
    pub(crate) fn new(config: &BrokerConfig, image: &Image, now: Duration) -> Self {
        let number = |key| config.integer(key).map_or(0, i64::unsigned_abs);
        let timer = |election, interval| Timer { election, interval, due_at: None };
        let rebalances = *config.value("auto.leader.rebalance.enable") == Value::Boolean(true);
        let unclean = timer(Election::Online, Duration::from_millis(number("unclean.leader.election.interval.ms")));
        let preferred =
            timer(Election::Preferred, Duration::from_secs(number("leader.imbalance.check.interval.seconds")));
        let mut elections = Self([unclean].into_iter().chain(rebalances.then_some(preferred)).collect());
        for partition in image.topics().iter().flat_map(|topic| &topic.partitions) {
            elections.0.iter_mut().for_each(|timer| timer.watch(partition, now));
        }
        elections
    }

    /// Starts the timers that the changed partitions need.
    pub(crate) fn watch_changed(&mut self, image: &Image, delta: &Delta, now: Duration) {
        for (topic_id, indexes) in &delta.topics.changed {
            let topic = image.topics().get_by_id(*topic_id);
            for partition in indexes.iter().filter_map(|index| topic?.partition(*index)) {
                self.0.iter_mut().for_each(|timer| timer.watch(partition, now));
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        self.0.iter().filter_map(|timer| timer.due_at).min()
    }

    /// The records of one timer that is due.
    pub(crate) fn run_due(&mut self, view: View<'_>, now: Duration) -> Records {
        let timer = self.0.iter_mut().find(|timer| timer.due_at.is_some_and(|at| at <= now));
        timer.map_or_else(Records::new, |timer| timer.run(view, now))
    }
}

impl Timer {
    fn concerns(&self, partition: &Partition) -> bool {
        match partition.leader {
            None => self.election == Election::Online,
            Some(leader) => self.election == Election::Preferred && partition.replicas.first() != Some(&leader),
        }
    }

    fn watch(&mut self, partition: &Partition, now: Duration) {
        if self.due_at.is_none() && self.concerns(partition) {
            self.due_at = Some(now.saturating_add(self.interval));
        }
    }

    fn run(&mut self, view: View<'_>, now: Duration) -> Records {
        let mut records = Records::new();
        self.due_at = None;
        for topic in view.image.topics().iter() {
            for (index, partition) in (0..).zip(&topic.partitions) {
                if !self.concerns(partition) {
                    continue;
                }
                if records.len() == MAX_ELECTIONS {
                    self.due_at = Some(now);
                    return records;
                }
                let change = PartitionChangeBuilder::new(view, topic, index, partition).election(self.election).build();
                match change.filter(|change| change.leader >= 0) {
                    Some(change) => records.push(change.into()),
                    None => self.watch(partition, now),
                }
            }
        }
        records
    }
}
