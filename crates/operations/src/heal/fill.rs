//! Gives the brokers that are owed replicas their share, and then their share of the leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use milena_client::TopicPartition;

use super::event::{Event, FillObstacle, Unfit};
use super::observation::Survey;
use super::plan::{Move, Planner};

#[derive(Default)]
pub(super) struct Fill {
    /// The brokers whose fill has begun.
    pub(super) brokers: BTreeSet<i32>,
    /// The brokers that have handed a leadership over. They get some back if that leaves them below their share.
    donors: BTreeSet<i32>,
    /// Why the fill of each other one cannot begin, as last reported.
    waiting: BTreeMap<i32, Event>,
}

impl Fill {
    /// Whether a broker waits for something that only a later survey can show, other than a calm cluster.
    pub(super) fn has_unfit(&self) -> bool {
        let is_unfit = |event: &Event| matches!(event, Event::Unfit(..) | Event::FillBlocked(_, FillObstacle::NoRack));
        self.waiting.values().any(is_unfit)
    }

    /// Reports why the `owed` brokers wait for the cluster.
    pub(super) fn hold(&mut self, owed: &BTreeSet<i32>, obstacle: FillObstacle, events: &mut Vec<Event>) {
        self.wait(owed.iter().map(|&id| (id, Event::FillBlocked(id, obstacle))).collect(), events);
    }

    /// Begins the fill of those of the `due` brokers that can take replicas.
    pub(super) fn begin(&mut self, mut due: BTreeSet<i32>, planner: &Planner<'_>, events: &mut Vec<Event>) {
        // A broker that returns may be full of its strays. A cordon, however, is the way to keep one empty.
        let cause = |id| match planner.unfit(id, 0) {
            Some(Unfit::Cordoned) => None,
            Some(why) => Some(Event::Unfit(id, why)),
            None => planner.has_forgotten_rack(id).then_some(Event::FillBlocked(id, FillObstacle::NoRack)),
        };
        self.wait(due.difference(&self.brokers).filter_map(|&id| Some((id, cause(id)?))).collect(), events);
        due.retain(|id| !self.waiting.contains_key(id));

        events.extend(due.difference(&self.brokers).copied().map(Event::Filling));
        self.brokers = due;
    }

    fn wait(&mut self, waiting: BTreeMap<i32, Event>, events: &mut Vec<Event>) {
        let new = waiting.iter().filter(|(id, event)| self.waiting.get(id) != Some(event));
        events.extend(new.map(|(_, event)| event.clone()));
        self.waiting = waiting;
    }

    /// The next batch among these partitions. It is empty once the brokers have their share.
    pub(super) fn plan<'a>(
        &mut self,
        planner: &mut Planner<'a>,
        mut names: Vec<&'a TopicPartition>,
        limit: usize,
    ) -> Vec<Move> {
        // The topics take turns.
        names.sort_by_key(|name| name.partition);

        let mut moves = planner.fill(&self.brokers, &names, limit);
        if moves.is_empty() {
            let is_fit = |id: &i32| planner.unfit(*id, 0) != Some(Unfit::Cordoned);
            let fit = self.brokers.union(&self.donors).copied().filter(is_fit).collect();
            moves = planner.share_leaders(&fit, &names, limit);
        }
        self.donors.extend(moves.iter().filter(|it| it.new[0] != it.old[0]).map(|it| it.old[0]));
        moves
    }

    /// Ends the fill. Returns its brokers, and the partitions that prefer one of them or a donor to their leader.
    pub(super) fn end(
        &mut self,
        survey: &Survey,
        planner: &Planner<'_>,
        events: &mut Vec<Event>,
    ) -> (BTreeSet<i32>, Vec<TopicPartition>) {
        let brokers = take(&mut self.brokers);
        let counts = survey.replica_counts();
        for &id in &brokers {
            if planner.unfit(id, 0) == Some(Unfit::Cordoned) {
                events.push(Event::FillBlocked(id, FillObstacle::Cordoned));
            } else if planner.lacks_space(id) {
                events.push(Event::FillBlocked(id, FillObstacle::Space));
            }
            events.push(Event::Filled(id, counts.get(&id).copied().unwrap_or(0)));
        }

        let leaders = &brokers | &take(&mut self.donors);
        let elections = survey.partitions.iter().filter(|(_, partition)| {
            partition.replicas.first().is_some_and(|id| leaders.contains(id) && partition.leader != Some(*id))
        });
        let elections = elections.map(|(name, _)| name.clone()).collect();
        (brokers, elections)
    }
}
