//! Counts partitions for `max.total.partitions`.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use milena_config::policy::{Policies, Policy, Violation};
use milena_metadata::{Delta, Image};
use milena_ordered::CollectOrdered;

/// The partitions that each policy with a limit selects. The first request that needs them counts all topics, and from
/// then on they follow the changes. They are valid for one set of policies.
#[derive(Default)]
pub(crate) struct PartitionTotals(OnceCell<BTreeMap<String, usize>>);

impl PartitionTotals {
    fn get(&self, policies: &Policies, image: &Image) -> &BTreeMap<String, usize> {
        self.0.get_or_init(|| {
            let mut totals = policies.all().iter().map(|policy| (policy.name.clone(), 0)).collect_map();
            for topic in image.topics().iter() {
                resize(&mut totals, policies, &topic.name, 0, topic.partitions.len());
            }
            totals
        })
    }

    pub(crate) fn update(&mut self, policies: &Policies, old: &Image, new: &Image, delta: &Delta) {
        let Some(totals) = self.0.get_mut() else { return };
        for topic in delta.topics.deleted.values() {
            resize(totals, policies, &topic.name, topic.partitions.len(), 0);
        }

        for topic in delta.topics.changed.keys().filter_map(|id| new.topics().get_by_id(*id)) {
            let before = old.topics().get_by_id(topic.id).map_or(0, |topic| topic.partitions.len());
            if before != topic.partitions.len() {
                resize(totals, policies, &topic.name, before, topic.partitions.len());
            }
        }
    }
}

fn limiting<'a>(policies: &'a Policies, topic: &str) -> impl Iterator<Item = &'a Policy> + use<'a> {
    policies.bounding(topic).filter(|policy| policy.limits_total())
}

fn resize(totals: &mut BTreeMap<String, usize>, policies: &Policies, topic: &str, before: usize, after: usize) {
    for policy in limiting(policies, topic) {
        let total = totals.get_mut(&policy.name).expect("the totals are of these policies");
        *total = *total + after - before;
    }
}

/// Judges the new partitions of one request, each topic together with the accepted ones before it.
pub(crate) struct PartitionBudget<'a> {
    policies: &'a Policies,
    image: &'a Image,
    totals: &'a PartitionTotals,
    /// By policy.
    accepted: BTreeMap<&'a str, usize>,
}

impl<'a> PartitionBudget<'a> {
    pub(crate) fn new(policies: &'a Policies, image: &'a Image, totals: &'a PartitionTotals) -> Self {
        Self { policies, image, totals, accepted: BTreeMap::new() }
    }

    pub(crate) fn check(&self, topic: &str, present: usize, added: usize) -> Result<(), Violation> {
        for policy in self.policies.bounding(topic) {
            policy.check_partitions(topic, present + added)?;
            if policy.limits_total() {
                let existing = self.totals.get(self.policies, self.image)[&policy.name];
                let accepted = self.accepted.get(&*policy.name).unwrap_or(&0);
                policy.check_total(existing + accepted + added)?;
            }
        }
        Ok(())
    }

    /// Call it once nothing else can reject the topic.
    pub(crate) fn accept(&mut self, topic: &str, added: usize) {
        for policy in limiting(self.policies, topic) {
            *self.accepted.entry(&policy.name).or_default() += added;
        }
    }
}
