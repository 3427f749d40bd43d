//! Counts partitions for `max.total.partitions`.

use std::collections::BTreeMap;

use milena_config::policy::{Policies, Policy, Violation};
use milena_metadata::{Delta, Image};

/// The partitions that each policy with a limit selects, by the policy's position. They are valid for one set of policies.
#[derive(Default)]
pub(crate) struct PartitionTotals(Vec<usize>);

impl PartitionTotals {
    /// Visits all topics if a policy has a limit. From then on, the totals follow the [changes](Self::update).
    pub(crate) fn count(policies: &Policies, image: &Image) -> Self {
        let mut totals = Self::default();
        if policies.all().iter().any(Policy::limits_total) {
            totals.0.resize(policies.all().len(), 0);
            for topic in image.topics().iter() {
                totals.resize(policies, &topic.name, 0, topic.partitions.len());
            }
        }
        totals
    }

    pub(crate) fn update(&mut self, policies: &Policies, old: &Image, new: &Image, delta: &Delta) {
        if self.0.is_empty() {
            return;
        }

        for topic in delta.topics.deleted.values() {
            self.resize(policies, &topic.name, topic.partitions.len(), 0);
        }

        for topic in delta.topics.changed.keys().filter_map(|id| new.topics().get_by_id(*id)) {
            let before = old.topics().get_by_id(topic.id).map_or(0, |topic| topic.partitions.len());
            if before != topic.partitions.len() {
                self.resize(policies, &topic.name, before, topic.partitions.len());
            }
        }
    }

    fn resize(&mut self, policies: &Policies, topic: &str, before: usize, after: usize) {
        for position in policies.counting(topic) {
            self.0[position] = self.0[position] + after - before;
        }
    }
}

/// Judges the new partitions of one request, each topic together with the accepted ones before it.
pub(crate) struct PartitionBudget<'a> {
    policies: &'a Policies,
    totals: &'a PartitionTotals,
    /// By the policy's position.
    accepted: BTreeMap<usize, usize>,
}

impl<'a> PartitionBudget<'a> {
    pub(crate) fn new(policies: &'a Policies, totals: &'a PartitionTotals) -> Self {
        Self { policies, totals, accepted: BTreeMap::new() }
    }

    pub(crate) fn check(&self, topic: &str, present: usize, added: usize) -> Result<(), Violation> {
        for policy in self.policies.bounding(topic) {
            policy.check_partitions(topic, present + added)?;
        }
        for position in self.policies.counting(topic) {
            let accepted = self.accepted.get(&position).unwrap_or(&0);
            self.policies.all()[position].check_total(self.totals.0[position] + accepted + added)?;
        }
        Ok(())
    }

    /// Call it once nothing else can reject the topic.
    pub(crate) fn accept(&mut self, topic: &str, added: usize) {
        for position in self.policies.counting(topic) {
            *self.accepted.entry(position).or_default() += added;
        }
    }
}
