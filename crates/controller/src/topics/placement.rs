//! Replica placement for new partitions: round-robin over racks, then over the brokers of a rack, from a random start.
//! Fenced brokers come last and are never the leader.

use milena_io::Rng;
use milena_metadata::{Broker, Cluster};
use milena_types::BrokerId;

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

/// Returns the replicas of `partitions` new partitions. The first replica of each is the leader.
pub(crate) fn place(
    cluster: &Cluster,
    partitions: usize,
    replication_factor: i16,
    rng: &mut dyn Rng,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    let mut racks = Racks::new(cluster, rng);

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
    fn new(cluster: &Cluster, rng: &mut dyn Rng) -> Self {
        let mut all = Self { racks: Vec::new(), brokers: 0, unfenced: 0, round: 0, start: 0 };
        for broker in cluster.brokers().filter(|it| !it.is_stopping() && has_uncordoned_directory(it)) {
            let at = all.racks.iter().position(|rack| rack.name == broker.rack).unwrap_or(all.racks.len());
            if at == all.racks.len() {
                all.racks.push(Rack { name: broker.rack.clone(), ..Rack::default() });
            }

            let rack = &mut all.racks[at];
            let ring = if broker.fenced { &mut rack.fenced } else { &mut rack.unfenced };
            ring.brokers.push(broker.id);
            all.brokers += 1;
            all.unfenced += usize::from(!broker.fenced);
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
    use crate::testing::{broker, image};

    #[test]
    fn every_partition_gets_distinct_brokers_and_leaders_are_spread_evenly() {
        let image = image((1..=4).map(broker));
        let placed = place(image.cluster(), 40, 3, &mut SimRng::new(1)).unwrap();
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
        for replicas in place(image(brokers).cluster(), 50, 3, &mut SimRng::new(2)).unwrap() {
            let racks: BTreeSet<i32> = replicas.iter().map(|id| id.0 % 3).collect();
            assert_eq!(racks.len(), 3, "{replicas:?}");
        }
    }

    #[test]
    fn a_fenced_broker_never_leads_and_comes_last() {
        let image = image([broker(1), broker(2), Broker { fenced: true, ..broker(3) }]);
        for replicas in place(image.cluster(), 20, 2, &mut SimRng::new(3)).unwrap() {
            assert!(!replicas.contains(&BrokerId(3)), "{replicas:?}");
        }
        for replicas in place(image.cluster(), 20, 3, &mut SimRng::new(3)).unwrap() {
            assert_eq!(replicas[2], BrokerId(3), "{replicas:?}");
        }
    }

    #[test]
    fn a_broker_that_has_finished_its_shutdown_gets_replicas_like_any_fenced_one() {
        let stopped = Broker { in_controlled_shutdown: true, fenced: true, ..broker(3) };
        let image = image([broker(1), broker(2), stopped]);
        for replicas in place(image.cluster(), 20, 3, &mut SimRng::new(3)).unwrap() {
            assert_eq!(replicas[2], BrokerId(3), "{replicas:?}");
        }
    }

    #[test]
    fn an_impossible_placement_is_rejected_with_kafkas_message() {
        let message = |brokers: Vec<Broker>, factor| {
            place(image(brokers).cluster(), 1, factor, &mut SimRng::new(4)).unwrap_err().to_string()
        };
        let too_few = "cannot be reached because only 1 broker(s) are registered or some brokers have all their log \
                       directories cordoned.";
        assert_eq!(message(vec![broker(1)], 3), format!("The target replication factor of 3 {too_few}"));
        let leaving = Broker { in_controlled_shutdown: true, ..broker(2) };
        assert_eq!(message(vec![broker(1), leaving], 2), format!("The target replication factor of 2 {too_few}"));
        let cordoned = Broker { cordoned_directories: Some(broker(2).directories), ..broker(2) };
        assert_eq!(message(vec![broker(1), cordoned], 2), format!("The target replication factor of 2 {too_few}"));
        let fenced = Broker { fenced: true, ..broker(1) };
        assert_eq!(message(vec![fenced], 1), "All brokers are currently fenced.");
        let zero = "Invalid replication factor 0: the replication factor must be positive.";
        assert_eq!(message(vec![broker(1)], 0), zero);
    }
}
