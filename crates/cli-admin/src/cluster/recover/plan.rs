//! The winner and the cost of an unclean election in one partition.

use milena_client::TopicPartition;
use milena_client::admin::PartitionDescription;
use milena_operations::recovery::{Election, LogEnd, brokers};
use serde_json::{Value, json};

pub(super) struct Plan {
    name: TopicPartition,
    replicas: Vec<i32>,
    /// The replicas that are neither fenced nor offline, in the order of the assignment.
    live: Vec<i32>,
    election: Election,
    /// The replica that would win.
    candidate: Option<i32>,
    /// Why the election is not held, or has failed.
    pub(super) error: Option<String>,
    /// The leader after the election.
    pub(super) leader: Option<i32>,
}

/// A broker of Kafka does not report the epoch.
fn is_shorter(one: &LogEnd, other: &LogEnd) -> bool {
    match one.last_epoch.zip(other.last_epoch) {
        Some((epoch, other_epoch)) if epoch != other_epoch => epoch < other_epoch,
        _ => one.offset < other.offset,
    }
}

impl Plan {
    pub(super) fn new(
        name: TopicPartition,
        partition: &PartitionDescription,
        running: &[i32],
        mut election: Election,
    ) -> Self {
        let replicas = partition.replicas.clone();
        let live: Vec<i32> =
            replicas.iter().copied().filter(|id| running.contains(id) && !partition.offline.contains(id)).collect();
        if election.awaited.is_empty() {
            let eligible =
                [&partition.eligible_leaders, &partition.last_known_eligible].into_iter().flatten().flatten();
            election.awaited.extend(eligible.chain(&partition.in_sync).filter(|id| !live.contains(id)));
        }
        let candidate = election.best.or(live.first().copied());
        let mut plan = Self { name, replicas, live, election, candidate, error: None, leader: None };
        plan.error = plan.obstacle();
        plan
    }

    /// Holds no election that a dead broker would win because it is not fenced yet.
    pub(super) fn check_candidate(&mut self, unresponsive: &[i32]) {
        if let Some(id) = self.candidate.filter(|id| unresponsive.contains(id)) {
            self.error = Some(format!(
                "broker {id} would win, but does not respond. Run this command again when it does, or is fenced"
            ));
        }
    }

    /// Notes the leader that the metadata shows after the election.
    pub(super) fn set_leader(&mut self, leader: Option<i32>) {
        self.leader = leader.or(self.leader);
        if let Some(planned) = self.candidate.filter(|planned| leader.is_some_and(|leader| leader != *planned)) {
            self.error.get_or_insert_with(|| format!("the plan was to elect broker {planned}"));
        }
    }

    pub(super) fn has_succeeded(&self) -> bool {
        self.leader.is_some() && self.leader == self.candidate
    }

    fn obstacle(&self) -> Option<String> {
        let Some(candidate) = self.candidate else {
            return Some(format!("no replica is available; start {}, or check the disks", brokers(&self.replicas)));
        };
        if self.election.best.is_some() {
            return None;
        }
        let first = (&candidate, self.election.ends.get(&candidate)?);
        let (longest, _) =
            self.election.ends.iter().fold(first, |best, it| if is_shorter(best.1, it.1) { it } else { best });
        let way_round = match self.live.iter().position(|id| id == longest) {
            Some(0) => return None,
            Some(index) => format!("Stop {}", brokers(&self.live[..index])),
            None => "Bring that replica online".to_owned(),
        };
        Some(format!(
            "broker {candidate} would win, but broker {longest} reaches further. {way_round} and run this command again, or \
             accept the loss with `milena kafka-leader-election --election-type unclean`"
        ))
    }

    /// The last offset that is known to be committed, if the candidate lacks it.
    fn last_lost_offset(&self) -> Option<i64> {
        let end = self.election.ends.get(&self.candidate?)?;
        self.election.committed.filter(|&committed| committed > end.offset).map(|committed| committed - 1)
    }

    fn loss(&self) -> Option<String> {
        let candidate = self.candidate?;
        let Some(&LogEnd { offset, .. }) = self.election.ends.get(&candidate) else {
            return Some(format!("any records that broker {candidate} lacks"));
        };
        Some(match self.last_lost_offset() {
            Some(last) => format!("the committed offsets {offset} to {last}, and any later records"),
            None => format!("any records that only other replicas have, such as those from offset {offset} on"),
        })
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let Election { awaited, ends, best, .. } = &self.election;
        let state =
            if awaited.is_empty() { "has no leader".to_owned() } else { format!("waits for {}", brokers(awaited)) };
        let mut lines = vec![format!("{} {state}", self.name)];
        lines.extend(self.replicas.iter().map(|id| match ends.get(id) {
            Some(end) => format!("  broker {id} {end}"),
            None if self.live.contains(id) => format!("  broker {id} does not report how far it reaches"),
            None => format!("  broker {id} is unavailable"),
        }));
        if self.candidate.is_some() && best.is_none() {
            lines.push(
                "  the controller names no best replica; a Kafka controller elects the first live one".to_owned(),
            );
        }
        if let Some(error) = &self.error {
            lines.push(format!("  no election: {error}"));
        } else {
            lines.extend(self.candidate.map(|id| format!("  to elect: broker {id}")));
            let verb = if self.last_lost_offset().is_some() { "will" } else { "may" };
            lines.extend(self.loss().map(|loss| format!("  {verb} be lost: {loss}")));
        }
        lines
    }

    pub(super) fn result(&self) -> String {
        match (self.leader, &self.error) {
            (Some(leader), Some(error)) if !self.has_succeeded() => {
                format!("{} has got broker {leader} as its leader, but {error}", self.name)
            }
            (Some(leader), _) => format!("{} is led by broker {leader}", self.name),
            (None, Some(error)) => format!("{} still has no leader: {error}", self.name),
            (None, None) => format!("{} has had its election, but no leader is visible yet", self.name),
        }
    }

    pub(super) fn value(&self) -> Value {
        let replicas = self.replicas.iter().map(|id| {
            let end = self.election.ends.get(id);
            json!({
                "broker": id,
                "available": end.is_some() || self.live.contains(id),
                "end_offset": end.map(|end| end.offset),
                "last_epoch": end.and_then(|end| end.last_epoch),
            })
        });
        json!({
            "topic": &*self.name.topic,
            "partition": self.name.partition,
            "awaited": self.election.awaited,
            "replicas": replicas.collect::<Vec<_>>(),
            "committed_offset": self.election.committed,
            "compared": self.election.best.is_some(),
            "candidate": self.candidate,
            "may_be_lost": self.loss(),
            "leader": self.leader,
            "error": self.error,
        })
    }
}

#[cfg(test)]
mod tests {
    use milena_operations::fixtures::topic;

    use super::*;

    fn text(running: &[i32], ends: &[(Option<i32>, i64)], best: Option<i32>) -> String {
        let ends = ends.iter().map(|&(last_epoch, offset)| LogEnd { last_epoch, offset });
        let ends = running.iter().copied().zip(ends).collect();
        let election = Election { ends, committed: Some(8), best, ..Election::default() };
        Plan::new(TopicPartition::new("t", 0), &topic("t", None, &[2]).partitions[0], running, election)
            .lines()
            .join("\n")
    }

    #[test]
    fn only_the_election_of_the_planned_broker_is_a_success() {
        let plan = || {
            let election = Election { best: Some(1), ..Election::default() };
            Plan::new(TopicPartition::new("t", 0), &topic("t", None, &[2]).partitions[0], &[1, 2], election)
        };
        for (unresponsive, leader, result) in [
            (2, Some(1), "is led by broker 1"),
            (2, Some(2), "has got broker 2 as its leader, but the plan was to elect broker 1"),
            (1, None, "still has no leader: broker 1 would win, but does not respond"),
        ] {
            let mut plan = plan();
            plan.check_candidate(&[unresponsive]);
            plan.set_leader(leader);
            assert!(plan.result().contains(result), "{}", plan.result());
            assert_eq!(plan.has_succeeded(), leader == Some(1));
        }
    }

    #[test]
    fn a_shorter_first_replica_is_not_elected() {
        for ends in [[(None, 5), (Some(0), 9)], [(Some(0), 12), (Some(1), 9)]] {
            assert!(
                text(&[1, 2], &ends, None)
                    .contains("no election: broker 1 would win, but broker 2 reaches further. Stop broker 1")
            );
            assert!(text(&[1, 2], &ends, Some(2)).contains("to elect: broker 2"));
        }
        assert!(text(&[1, 2], &[(None, 9); 2], None).contains("first live one\n  to elect: broker 1"));
    }

    #[test]
    fn a_plan_names_the_awaited_broker_and_a_certain_loss() {
        let shown = text(&[1], &[(Some(0), 5)], Some(1));
        assert!(shown.starts_with("t-0 waits for broker 2"), "{shown}");
        assert!(shown.ends_with("will be lost: the committed offsets 5 to 7, and any later records"), "{shown}");
        assert!(text(&[1], &[(Some(0), 8)], Some(1)).contains("may be lost: any records"));
        assert!(text(&[], &[], None).contains("no election: no replica is available"));
    }
}
