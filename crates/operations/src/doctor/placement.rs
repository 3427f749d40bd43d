//! Checks where the replicas are. A cluster works with each of these findings, so they are notes.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::HumanBytes;
use milena_client::admin::{BrokerDescription, TopicDescription};

use super::{Findings, Level};
use crate::abbreviate;
use crate::cluster_state::partitions;
use crate::recovery::{self, Reports};

/// `brokers` are the unfenced ones.
pub(super) fn check(
    brokers: &[BrokerDescription],
    topics: &[TopicDescription],
    reports: &Reports,
    findings: &mut Findings,
) {
    empty_brokers(brokers, topics, findings);
    followers(brokers, topics, findings);
    racks(brokers, topics, findings);
    strays(reports, findings);
}

fn empty_brokers(brokers: &[BrokerDescription], topics: &[TopicDescription], findings: &mut Findings) {
    let mut counts = brokers.iter().map(|broker| (broker.id, 0_usize)).collect::<BTreeMap<_, _>>();
    for id in topics.iter().flat_map(|topic| &topic.partitions).flat_map(|it| &it.replicas) {
        counts.entry(*id).and_modify(|count| *count += 1);
    }

    // Moving a broker's only replica would leave that one empty.
    let most = counts.values().copied().max().unwrap_or(0);
    counts.retain(|_, count| *count == 0);
    if most > 1 && !counts.is_empty() {
        let message = format!("no replicas on {}, and up to {most} on the others", recovery::brokers(counts.keys()));
        let advice = "Unless you are removing them, `milena cluster rebalance` gives empty brokers their share.";
        findings.add(Level::Note, "placement", message, advice);
    }
}

/// A single run of healing leaves such a broker behind.
fn followers(brokers: &[BrokerDescription], topics: &[TopicDescription], findings: &mut Findings) {
    let mut followed = brokers.iter().map(|broker| (broker.id, 0_usize)).collect::<BTreeMap<_, _>>();
    for replicas in topics.iter().flat_map(|topic| &topic.partitions).map(|it| &it.replicas) {
        if let Some(leader) = replicas.first() {
            followed.remove(leader);
        }
        for id in replicas {
            followed.entry(*id).and_modify(|count| *count += 1);
        }
    }

    // With fewer replicas, it may be chance.
    followed.retain(|_, count| *count >= 2 * brokers.len());
    if !followed.is_empty() {
        let message = format!("no partition prefers {} as its leader", recovery::brokers(followed.keys()));
        let advice = "Unless that is on purpose, `milena cluster rebalance` evens the leaders out.";
        findings.add(Level::Note, "placement", message, advice);
    }
}

fn racks(brokers: &[BrokerDescription], topics: &[TopicDescription], findings: &mut Findings) {
    let racks =
        brokers.iter().filter_map(|broker| Some((broker.id, broker.rack.as_deref()?))).collect::<BTreeMap<_, _>>();
    let available = racks.values().collect::<BTreeSet<_>>().len();

    // The span of a partition is unknown if one of its brokers is fenced or has no rack.
    let known = partitions(topics).filter(|(_, it)| it.replicas.iter().all(|id| racks.contains_key(id)));
    let narrow = known.filter(|(_, it)| {
        let spanned = it.replicas.iter().map(|id| racks[id]).collect::<BTreeSet<_>>().len();
        spanned < available.min(it.replicas.len())
    });

    let names = abbreviate(narrow.map(|(name, _)| name));
    if !names.is_empty() {
        let advice = "The loss of one rack takes several of their replicas. `milena cluster rebalance` spreads them.";
        findings.add(Level::Note, "placement", format!("partitions that could span more racks: {names}"), advice);
    }
}

fn strays(reports: &Reports, findings: &mut Findings) {
    let sizes =
        abbreviate(reports.stray_bytes.iter().map(|(id, bytes)| format!("{} on broker {id}", HumanBytes(*bytes))));
    if !sizes.is_empty() {
        let advice = "A broker keeps the replicas that have moved in its absence, or that the metadata does not know. Once \
                      you need none of their records, delete the *-stray directories in its log.dirs.";
        findings.add(Level::Note, "strays", format!("in stray directories: {sizes}"), advice);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, topic};

    #[test]
    fn only_a_placement_that_a_rebalance_would_improve_is_noted() {
        // The racks of the brokers, and the number of partitions on brokers 1 and 2.
        let cases: [(&str, usize, &[&str]); _] = [
            ("--", 2, &[]),
            ("--", 4, &["no partition prefers broker 2 as its leader"]),
            ("---", 1, &[]),
            ("---", 2, &["no replicas on broker 3, and up to 2 on the others"]),
            ("aaa", 1, &[]),
            ("abc", 1, &[]),
            ("a-b", 1, &[]),
            ("aab", 1, &["partitions that could span more racks: t-0"]),
        ];
        for (racks, count, expected) in cases {
            let mut brokers = cluster(&vec![0; racks.len()]).brokers;
            for (broker, rack) in brokers.iter_mut().zip(racks.chars()) {
                broker.rack = (rack != '-').then(|| rack.to_string());
            }

            let mut findings = Findings::default();
            check(&brokers, &vec![topic("t", Some(1), &[1, 2]); count], &Reports::default(), &mut findings);
            assert_eq!(Vec::from_iter(findings.all.iter().map(|it| it.message.as_str())), expected, "{racks}");
            assert_eq!(findings.count(Level::Note), expected.len());
        }
    }
}
