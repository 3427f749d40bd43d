//! Sticky assignment for identical subscriptions. Each member gets `quota` partitions, and some get one more to cover
//! the remainder. Members keep their partitions up to that limit; with racks, only those with a replica in their rack.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Input, Outcome, Owned, Racks};

struct Builder<'a> {
    input: &'a Input<'a>,
    racks: &'a Racks<'a>,
    disputed: BTreeSet<usize>,
    assignment: Vec<Vec<usize>>,
    assigned: Vec<bool>,
    /// The previous owner of each partition that may be revoked.
    revoked: BTreeMap<usize, usize>,
    moving: BTreeMap<usize, usize>,
    /// Members with less than the quota.
    below: Vec<usize>,
    /// Members with the quota, some of which get one more.
    at_quota: VecDeque<usize>,
    quota: usize,
    max_count: usize,
    /// How many members get more than the quota, and how many already have.
    above: usize,
    above_now: usize,
}

pub(super) fn assign(input: &Input<'_>, racks: &Racks<'_>, owned: Owned) -> Outcome {
    let (partitions, members) = (input.partitions(), input.members.len());
    let mut builder = Builder {
        input,
        racks,
        disputed: owned.disputed,
        assignment: vec![Vec::new(); members],
        assigned: vec![false; partitions],
        revoked: BTreeMap::new(),
        moving: BTreeMap::new(),
        below: Vec::new(),
        at_quota: VecDeque::new(),
        quota: partitions / members,
        max_count: partitions.div_ceil(members),
        above: partitions % members,
        above_now: 0,
    };
    for &member in &input.order {
        builder.keep(member, &owned.partitions[member]);
    }
    builder.below.sort_unstable();
    builder.at_quota.make_contiguous().sort_unstable();
    let mut free: Vec<usize> = (0..partitions).filter(|partition| !builder.assigned[*partition]).collect();
    if let Some(consumers) = &racks.consumers {
        free.sort_by_key(|partition| consumers[*partition]);
    }
    if racks.decide {
        builder.fill_within_racks(&mut free);
    }
    builder.fill(&free);
    Outcome { assignment: builder.assignment, moving: Some(builder.moving) }
}

impl Builder<'_> {
    /// Lets the member keep its partitions, up to its limit.
    fn keep(&mut self, member: usize, owned: &[usize]) {
        let mut kept = Vec::new();
        for &partition in owned {
            if self.racks.mismatch(self.input, member, partition) {
                self.revoked.insert(partition, member);
            } else if !self.disputed.contains(&partition) {
                kept.push(partition);
            }
        }
        kept.sort_unstable_by_key(|partition| (self.input.number(*partition), self.input.topic_of[*partition]));
        let keep = if kept.len() < self.quota {
            self.below.push(member);
            kept.len()
        } else if kept.len() >= self.max_count && self.above_now < self.above {
            self.above_now += 1;
            if self.above_now == self.above {
                self.at_quota.clear();
            }
            self.max_count
        } else {
            if self.above_now < self.above {
                self.at_quota.push_back(member);
            }
            self.quota
        };
        for partition in kept.split_off(keep) {
            self.revoked.insert(partition, member);
        }
        for partition in kept {
            self.assigned[partition] = true;
            self.assignment[member].push(partition);
        }
    }

    /// Assigns free partitions round-robin to members whose rack has a replica.
    fn fill_within_racks(&mut self, free: &mut Vec<usize>) {
        let mut turn = 0;
        free.retain(|&partition| {
            let receiver = match self.next_in_rack(partition, self.below.iter().copied(), turn) {
                Some(at) => Some(self.take_below(at, &mut turn)),
                None => {
                    let near = self.next_in_rack(partition, self.at_quota.iter().copied(), 0);
                    near.and_then(|at| self.take_at_quota(at))
                }
            };
            if let Some(member) = receiver {
                self.assign_to(partition, member);
            }
            receiver.is_none()
        });
    }

    /// Reserves one more partition for the member at index `at` of `below`.
    fn take_below(&mut self, at: usize, turn: &mut usize) -> usize {
        let member = self.below[at];
        let count = self.assignment[member].len() + 1;
        let mut next = at;
        if count >= self.quota {
            self.below.remove(at);
            if count < self.max_count && self.above_now < self.above {
                self.at_quota.push_back(member);
            }
        } else {
            next += 1;
        }
        *turn = next.checked_rem(self.below.len()).unwrap_or(0);
        member
    }

    /// Reserves one more partition for the member at index `at` of `at_quota`.
    fn take_at_quota(&mut self, at: usize) -> Option<usize> {
        let member = *self.at_quota.get(at)?;
        if self.assignment[member].len() + 1 == self.max_count {
            self.at_quota.remove(at);
            self.above_now += 1;
            if self.above_now == self.above {
                self.at_quota.clear();
            }
        }
        Some(member)
    }

    /// The index of the first member whose rack has a replica, starting at `turn` and wrapping around.
    fn next_in_rack(&self, partition: usize, list: impl ExactSizeIterator<Item = usize>, turn: usize) -> Option<usize> {
        let list: Vec<usize> = list.collect();
        let indexes = (0..list.len()).map(|step| (turn + step) % list.len());
        indexes.into_iter().find(|index| self.racks.match_(self.input, list[*index], partition))
    }

    /// Assigns the remaining partitions round-robin, to members below the quota first.
    fn fill(&mut self, free: &[usize]) {
        let mut turn = 0;
        for &partition in free {
            if turn >= self.below.len() {
                turn = 0;
            }
            let below = self.below.get(turn).copied();
            // The quotas cover all partitions. The least loaded member is only a fallback.
            let least_loaded = || (0..self.assignment.len()).min_by_key(|member| self.assignment[*member].len());
            let Some(member) = below.or_else(|| self.at_quota.pop_front()).or_else(least_loaded) else { return };
            self.assign_to(partition, member);
            if below.is_none() {
                continue;
            }
            if self.assignment[member].len() == self.quota {
                self.below.remove(turn);
                self.at_quota.push_back(member);
            } else {
                turn += 1;
            }
        }
    }

    fn assign_to(&mut self, partition: usize, member: usize) {
        self.assignment[member].push(partition);
        let from_another = self.revoked.get(&partition).is_some_and(|before| *before != member);
        if from_another || self.disputed.contains(&partition) {
            self.moving.insert(partition, member);
        }
    }
}
