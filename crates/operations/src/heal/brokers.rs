//! The history of each broker: since when it is down, and whether it is owed replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use super::event::Event;
use super::observation::{Overview, Survey};

/// The rack of each broker that was ever described.
pub(super) type Racks = BTreeMap<i32, Option<String>>;

#[derive(Default)]
pub(super) struct Brokers {
    /// How long a broker must be down to be lost. If `None`, only those are lost that are down at the first survey.
    after: Option<Duration>,
    has_survey: bool,
    lists_fenced: bool,
    listed: BTreeSet<i32>,
    /// With the first of the uninterrupted observations, which is `None` during an interruption.
    down: BTreeMap<i32, Option<Instant>>,
    /// Those that were reported as lost, and not yet as healed.
    announced: BTreeSet<i32>,
    /// Those that were there at the loop's start, until a survey has shown whether they have returned from a loss.
    unexamined: BTreeSet<i32>,
    pub(super) active: BTreeSet<i32>,
    pub(super) lost: BTreeSet<i32>,
    /// Those that have joined, or whose replicas were healed away. Emptiness alone may be a decommission.
    pub(super) owed: BTreeSet<i32>,
    pub(super) racks: Racks,
}

impl Brokers {
    pub(super) fn new(after: Option<Duration>) -> Self {
        Self { after, ..Self::default() }
    }

    pub(super) fn observe(&mut self, overview: &Overview, now: Instant, events: &mut Vec<Event>) {
        let known = self.active.iter().chain(self.down.keys()).copied().collect::<BTreeSet<_>>();
        let active = overview.brokers.iter().filter(|it| !it.fenced).map(|it| it.id).collect::<BTreeSet<_>>();
        self.lists_fenced = overview.lists_fenced;
        self.listed = overview.brokers.iter().map(|it| it.id).collect();
        self.racks.extend(overview.brokers.iter().map(|it| (it.id, it.rack.clone())));
        if self.has_survey {
            self.owed.extend(self.listed.difference(&known));
            events.extend(active.difference(&self.active).copied().map(Event::Up));
        } else if self.after.is_some() {
            self.unexamined = self.listed.clone();
        }

        self.active = active;
        for id in &known | &self.listed {
            if self.active.contains(&id) {
                self.down.remove(&id);
                self.lost.remove(&id);
                self.announced.remove(&id);
            } else {
                self.note_down(id, now, events);
            }
        }
    }

    fn note_down(&mut self, id: i32, now: Instant, events: &mut Vec<Event>) {
        let is_lost_at_once = self.after.is_none() && !self.has_survey;
        if !is_lost_at_once && !self.down.contains_key(&id) {
            events.push(Event::Down(id));
        }

        let since = *self.down.entry(id).or_default().get_or_insert(now);
        if is_lost_at_once || self.after.is_some_and(|after| now - since >= after) {
            self.lost.insert(id);
        }
    }

    /// Whether a later survey must examine a broker that did not respond.
    pub(super) fn awaits_report(&self) -> bool {
        !self.unexamined.is_empty()
    }

    /// Whether a broker that was there at the loop's start may have less than its share for an unknown reason.
    pub(super) fn has_unexamined(&self, survey: &Survey) -> bool {
        let counts = survey.replica_counts();
        self.unexamined
            .iter()
            .any(|id| self.active.contains(id) && (self.is_short(*id, &counts) || self.leads_nothing(*id, survey)))
    }

    /// Finds the brokers whose replicas an earlier run has healed away. Such a broker has few, and is still down or has its
    /// former replicas as strays. One that was drained while it ran has deleted them. Beside such a broker that is
    /// down, one that has replicas and leads nothing is its replacement.
    pub(super) fn recall_losses(&mut self, survey: &Survey) {
        if self.unexamined.is_empty() {
            return;
        }

        let counts = survey.replica_counts();
        let has_loss = self.listed.difference(&self.active).any(|id| self.is_short(*id, &counts));
        for id in take(&mut self.unexamined) {
            let is_active = self.active.contains(&id);
            let has_returned =
                self.is_short(id, &counts) && (!is_active || survey.reports.stray_bytes.contains_key(&id));
            let is_replacement = has_loss && counts.contains_key(&id) && self.leads_nothing(id, survey);
            if has_returned || is_replacement {
                self.owed.insert(id);
            } else if is_active && survey.reports.unresponsive.contains(&id) {
                self.unexamined.insert(id);
            }
        }
    }

    /// Whether a broker has less than half of the average number of replicas. New topics may have given it some.
    fn is_short(&self, id: i32, counts: &BTreeMap<i32, usize>) -> bool {
        counts.get(&id).unwrap_or(&0) * 2 * self.listed.len() < counts.values().sum()
    }

    /// Whether a broker is no preferred leader, although each could be that of two partitions.
    fn leads_nothing(&self, id: i32, survey: &Survey) -> bool {
        survey.partitions.len() >= 2 * self.listed.len()
            && survey.partitions.values().all(|it| it.replicas.first() != Some(&id))
    }

    /// Starts all counts again: a broker may have returned unseen, or may be unable to without a controller.
    pub(super) fn interrupt(&mut self) {
        if self.after.is_some() {
            self.lost.clear();
            for since in self.down.values_mut() {
                *since = None;
            }
        }
    }

    /// Takes the replica counts of a survey. Only they show a broker that was unregistered before the loop started.
    pub(super) fn count(&mut self, counts: &BTreeMap<i32, usize>, now: Instant, events: &mut Vec<Event>) {
        for &id in counts.keys() {
            if !self.active.contains(&id) {
                self.note_down(id, now, events);
            }
            if self.lost.contains(&id) && self.announced.insert(id) {
                events.push(Event::Lost(id));
            }
        }
        events.extend(self.announced.extract_if(.., |id| !counts.contains_key(id)).map(Event::Healed));
        self.has_survey = true;

        // A broker that has left the cluster is new if its id returns. Kafka before 4.0 does not show that.
        let has_left = |id: &i32| self.lists_fenced && !self.listed.contains(id) && !counts.contains_key(id);
        for (id, _) in self.down.extract_if(.., |id, _| has_left(id)) {
            self.lost.remove(&id);
            self.owed.remove(&id);
            self.racks.remove(&id);
        }
    }
}
