//! Replica placement for new partitions: round-robin over racks, then over the brokers of a rack, from a random start.
//! Brokers that are fenced, stopping or lost come last and are never the leader.

use milena_io::Rng;
use milena_metadata::Broker;
use milena_types::BrokerId;
use milena_types::min_isr::SAFE_REPLICAS;

use crate::guarded::GuardedView;

/// Why placement failed, with Kafka's messages.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PlacementError {
    /// Zero or fewer replicas.
    #[error("Invalid replication factor {0}: the replication factor must be positive.")]
    NonPositive(i16),
    /// No broker can be the leader.
    #[error("All brokers are currently fenced.")]
    AllFenced,
    /// More replicas than brokers.
    #[error(
        "The target replication factor of {requested} cannot be reached because only {brokers} broker(s) are registered or \
         some brokers have all their log directories cordoned."
    )]
    TooFewBrokers {
        /// The requested replication factor.
        requested: i16,
        /// Number of usable brokers.
        brokers: usize,
    },
}

/// The replicas of a topic that asks for no number: one for each broker, up to three, unless the settings name one.
pub(crate) fn default_replication_factor(view: GuardedView<'_>) -> i16 {
    let brokers = view.cluster().brokers().filter(|it| has_uncordoned_directory(it)).count() + view.expected_brokers();
    let factor = match view.config.explicit_default_replication_factor() {
        Some(factor) => i16::try_from(factor),
        None => i16::try_from(brokers.clamp(1, SAFE_REPLICAS)),
    };
    factor.unwrap_or(i16::MAX)
}

/// Returns the replicas of `partitions` new partitions. The first replica of each is the leader.
pub(crate) fn place(
    view: GuardedView<'_>,
    partitions: usize,
    replication_factor: i16,
    rng: &mut dyn Rng,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    let mut racks = Racks::new(view, rng);

    let requested = usize::try_from(replication_factor).ok().filter(|n| *n > 0);
    let requested = requested.ok_or(PlacementError::NonPositive(replication_factor))?;
    if racks.unfenced == 0 {
        return Err(PlacementError::AllFenced);
    }
    if requested > racks.brokers {
        return Err(PlacementError::TooFewBrokers { requested: replication_factor, brokers: racks.brokers });
    }

    Ok((0..partitions).map(|_| racks.place(requested, rng)).collect())
}

/// Whether a broker accepts new replicas.
pub(crate) fn has_uncordoned_directory(broker: &Broker) -> bool {
    match &broker.cordoned_directories {
        Some(cordoned) if !broker.directories.is_empty() => broker.directories.iter().any(|d| !cordoned.contains(d)),
        _ => true,
    }
}

/// A ring of brokers. Each is returned at most once per round, and each round starts one position later.
#[derive(Default)]
struct Ring {
    brokers: Vec<BrokerId>,
    start: usize,
    given: usize,
    round: usize,
}

impl Ring {
    fn next(&mut self, round: usize) -> Option<BrokerId> {
        let len = self.brokers.len();
        if len == 0 {
            return None;
        }

        if self.round != round {
            self.round = round;
            self.given = 0;
            self.start = (self.start + 1) % len;
        }

        if self.given == len {
            return None;
        }
        let broker = self.brokers[(self.start + self.given) % len];
        self.given += 1;
        Some(broker)
    }
}

#[derive(Default)]
struct Rack {
    name: Option<String>,
    unfenced: Ring,
    fenced: Ring,
}

struct Racks {
    racks: Vec<Rack>,
    brokers: usize,
    unfenced: usize,
    round: usize,
    start: usize,
}

impl Racks {
    fn new(view: GuardedView<'_>, rng: &mut dyn Rng) -> Self {
        let mut all = Self { racks: Vec::new(), brokers: 0, unfenced: 0, round: 0, start: 0 };
        for broker in view.cluster().brokers().filter(|it| has_uncordoned_directory(it)) {
            let at = all.racks.iter().position(|rack| rack.name == broker.rack).unwrap_or(all.racks.len());
            if at == all.racks.len() {
                all.racks.push(Rack { name: broker.rack.clone(), ..Rack::default() });
            }

            let rack = &mut all.racks[at];
            let is_available = view.is_available(broker);
            let ring = if is_available { &mut rack.unfenced } else { &mut rack.fenced };
            ring.brokers.push(broker.id);
            all.brokers += 1;
            all.unfenced += usize::from(is_available);
        }

        all.racks.sort_by(|a, b| a.name.cmp(&b.name));
        for rack in &mut all.racks {
            rack.unfenced.start = random_index(rack.unfenced.brokers.len(), rng);
            rack.fenced.start = random_index(rack.fenced.brokers.len(), rng);
        }
        all.start = random_index(all.racks.len(), rng);
        all
    }

    /// Returns the replicas of one partition. Requires at least `requested` brokers, one of them unfenced.
    fn place(&mut self, requested: usize, rng: &mut dyn Rng) -> Vec<BrokerId> {
        // Shuffle after one round per possible leader, or the pattern would repeat.
        if self.round == self.unfenced && self.unfenced > 1 {
            self.shuffle(rng);
            self.round = 0;
        }

        // The leader is from the first rack that has an unfenced broker left in this round.
        let racks = self.racks.len();
        self.start %= racks;
        let (leader_rack, leader) = (0..racks)
            .map(|i| (self.start + i) % racks)
            .find_map(|at| Some((at, self.racks[at].unfenced.next(self.round)?)))
            .expect("one broker is not fenced, and a round asks once for a leader");

        // The followers come from the racks in turn. The leader has used the first turn of its rack.
        let mut replicas = vec![leader];
        let mut at = self.start;
        let mut skip = Some(leader_rack);
        while replicas.len() < requested {
            if skip == Some(at) {
                skip = None;
            } else {
                let rack = &mut self.racks[at];
                if let Some(broker) = rack.unfenced.next(self.round).or_else(|| rack.fenced.next(self.round)) {
                    replicas.push(broker);
                }
            }
            at = (at + 1) % racks;
        }

        self.round += 1;
        self.start += 1;
        replicas
    }

    fn shuffle(&mut self, rng: &mut dyn Rng) {
        shuffle(&mut self.racks, rng);
        for rack in &mut self.racks {
            shuffle(&mut rack.unfenced.brokers, rng);
            shuffle(&mut rack.fenced.brokers, rng);
        }
    }
}

fn random_index(len: usize, rng: &mut dyn Rng) -> usize {
    // The result is below `len`, so it fits a usize.
    rng.below(len as u64) as usize
}

fn shuffle<T>(items: &mut [T], rng: &mut dyn Rng) {
    for i in (1..items.len()).rev() {
        items.swap(i, random_index(i + 1, rng));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use milena_io::SimRng;

    use super::*;
    use crate::testing::{TestNode, broker, config, image};

    fn node(brokers: impl IntoIterator<Item = Broker>) -> TestNode {
        TestNode { image: image(brokers), ..TestNode::new() }
    }

    #[test]
    fn the_default_factor_is_a_replica_for_each_broker_up_to_three() {
        let fenced = Broker { fenced: true, ..broker(2) };
        let cordoned = Broker { cordoned_directories: Some(broker(2).directories), ..broker(2) };
        for (brokers, voters, settings, expected) in [
            (vec![broker(1)], 1, "", 1),
            (vec![broker(1), fenced], 1, "", 2),
            (vec![broker(1), cordoned], 1, "", 1),
            (Vec::from_iter((1..=5).map(broker)), 3, "", 3),
            // The other nodes of a new cluster are not up yet.
            (vec![broker(1)], 3, "", 3),
            (Vec::from_iter((1..=3).map(broker)), 3, "default.replication.factor=1", 1),
        ] {
            let voters = (1..=voters).map(BrokerId).collect();
            let node = TestNode { voters, config: config(settings), ..node(brokers) };
            assert_eq!(default_replication_factor(node.guarded()), expected, "{:?} {settings}", node.voters);
        }
    }

    #[test]
    fn every_partition_gets_distinct_brokers_and_leaders_are_spread_evenly() {
        let node = node((1..=4).map(broker));
        let placed = place(node.guarded(), 40, 3, &mut SimRng::new(1)).unwrap();
        for replicas in &placed {
            assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), 3, "{replicas:?}");
        }
        for leader in 1..=4 {
            assert_eq!(placed.iter().filter(|r| r[0] == BrokerId(leader)).count(), 10, "broker {leader}");
        }
    }

    #[test]
    fn replicas_go_to_different_racks_while_there_are_some() {
        let rack = |id: i32| Some(["a", "b", "c"][id as usize % 3].to_owned());
        let brokers = (0..9).map(|id| Broker { rack: rack(id), ..broker(id) });
        for replicas in place(node(brokers).guarded(), 50, 3, &mut SimRng::new(2)).unwrap() {
            let racks: BTreeSet<i32> = replicas.iter().map(|id| id.0 % 3).collect();
            assert_eq!(racks.len(), 3, "{replicas:?}");
        }
    }

    #[test]
    fn a_fenced_broker_never_leads_and_comes_last() {
        let node = node([broker(1), broker(2), Broker { fenced: true, ..broker(3) }]);
        for replicas in place(node.guarded(), 20, 2, &mut SimRng::new(3)).unwrap() {
            assert!(!replicas.contains(&BrokerId(3)), "{replicas:?}");
        }
        for replicas in place(node.guarded(), 20, 3, &mut SimRng::new(3)).unwrap() {
            assert_eq!(replicas[2], BrokerId(3), "{replicas:?}");
        }
    }

    #[test]
    fn a_broker_that_is_stopping_stopped_or_lost_gets_replicas_like_any_fenced_one() {
        let stopping =
            |fenced| node([broker(1), broker(2), Broker { in_controlled_shutdown: true, fenced, ..broker(3) }]);
        let mut lost = node((1..=3).map(broker));
        lost.reports.failover.begin_replacement(&broker(3));

        for node in [stopping(false), stopping(true), lost] {
            for replicas in place(node.guarded(), 20, 3, &mut SimRng::new(3)).unwrap() {
                assert_eq!(replicas[2], BrokerId(3), "{replicas:?}");
            }
        }
    }

    #[test]
    fn an_impossible_placement_is_rejected_with_kafkas_message() {
        let message = |brokers: Vec<Broker>, factor| {
            place(node(brokers).guarded(), 1, factor, &mut SimRng::new(4)).unwrap_err().to_string()
        };
        let too_few = "cannot be reached because only 1 broker(s) are registered or some brokers have all their log \
                       directories cordoned.";
        assert_eq!(message(vec![broker(1)], 3), format!("The target replication factor of 3 {too_few}"));
        let cordoned = Broker { cordoned_directories: Some(broker(2).directories), ..broker(2) };
        assert_eq!(message(vec![broker(1), cordoned], 2), format!("The target replication factor of 2 {too_few}"));
        let fenced = Broker { fenced: true, ..broker(1) };
        assert_eq!(message(vec![fenced], 1), "All brokers are currently fenced.");
        let zero = "Invalid replication factor 0: the replication factor must be positive.";
        assert_eq!(message(vec![broker(1)], 0), zero);
    }
}
