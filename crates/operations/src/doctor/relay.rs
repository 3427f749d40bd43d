//! Reports how many bytes replication sends between racks, which topics would gain from the relay, and what keeps it
//! from working.

use std::collections::BTreeMap;

use indicatif::{HumanBytes, HumanDuration};
use milena_config::effect::RACK_AWARE_SELECTOR;

use super::{Findings, Level};
use crate::relay::{BrokerReport, Reports, Route, Traffic};
use crate::{SCHEMAS_TOPIC, abbreviate};

const CHECK: &str = "relay";
const SECONDS_A_DAY: f64 = 86_400.0;
/// With the default settings, a leader fills no object from less than 1 MiB/s for each of two followers.
const MIN_LEADER_BYTES_A_DAY: f64 = (2 << 20) as f64 * SECONDS_A_DAY;
/// A topic with less of its leader's traffic is not worth the latency.
const MIN_SHARE: f64 = 0.01;

pub(super) fn check(reports: &Reports, findings: &mut Findings) {
    let sum = |bytes: fn(&Traffic) -> u64| {
        let of_topics =
            reports.brokers.values().flat_map(|it| it.topics.values().map(move |topic| a_day(it, bytes(topic))));
        HumanBytes(of_topics.sum::<f64>() as u64)
    };
    let (direct, stored) = (sum(Traffic::direct), sum(|it| it.of(Route::Store)));
    if direct.0 > 0 || stored.0 > 0 {
        let sample = HumanDuration(reports.brokers.values().map(|it| it.elapsed).min().unwrap_or_default());
        let message = format!(
            "replication sends {direct} a day between racks and {stored} through the store, at the mean rate of {sample}"
        );
        findings.ok(CHECK, message);
    }
    let gains =
        abbreviate(gains(reports).iter().map(|(topic, bytes)| format!("{topic} ({} a day)", HumanBytes(*bytes))));
    if !gains.is_empty() {
        let advice = "If traffic between zones is billed and acknowledgements may take 0.3 s, raise the producers' batch.size \
                      and run `milena config set topic NAME milena.relay.enable=true`.";
        findings.add(Level::Note, CHECK, format!("these topics would gain from the relay: {gains}"), advice);
    }
    if !reports.brokers.values().flat_map(|broker| broker.topics.values()).any(|topic| topic.is_enabled) {
        return;
    }
    for (message, advice) in reports.obstacles() {
        findings.add(Level::Warning, CHECK, message, advice);
    }
    if let Some(ids) = reports.named(|_, broker| !broker.has_selector).filter(|_| reports.racks.len() > 1) {
        let advice = format!("Set replica.selector.class={RACK_AWARE_SELECTOR}, and client.rack in the consumers.");
        findings.add(Level::Note, CHECK, format!("consumers cross racks without a replica selector on {ids}"), advice);
    }
}

fn a_day(broker: &BrokerReport, bytes: u64) -> f64 {
    bytes as f64 * SECONDS_A_DAY / broker.elapsed.as_secs_f64()
}

/// The bytes a day that the relay would keep from crossing racks, the largest first.
fn gains(reports: &Reports) -> Vec<(&str, u64)> {
    let mut gains = BTreeMap::<&str, f64>::new();
    for broker in reports.brokers.values() {
        let topics = broker.topics.iter().filter(|(name, _)| !name.starts_with("__") && *name != SCHEMAS_TOPIC);
        let total: f64 = topics.clone().flat_map(|(_, topic)| topic.bytes).map(|bytes| a_day(broker, bytes)).sum();
        for (name, topic) in topics.filter(|(_, topic)| !topic.is_enabled && total >= MIN_LEADER_BYTES_A_DAY) {
            let direct = a_day(broker, topic.of(Route::Off));
            if direct >= total * MIN_SHARE {
                *gains.entry(name).or_default() += direct;
            }
        }
    }
    let mut gains = Vec::from_iter(gains.into_iter().map(|(topic, bytes)| (topic, bytes as u64)));
    gains.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    gains
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Two brokers, each of which has sent these GiB in half a day. Only `relayed` has the setting.
    fn reports(topics: &[(&str, u64)]) -> Reports {
        let topics = topics.iter().map(|&(name, gib)| {
            let mut traffic = Traffic { is_enabled: name == "relayed", ..Traffic::default() };
            traffic.bytes[usize::from(!traffic.is_enabled)] = gib << 30;
            (name.to_owned(), traffic)
        });
        let elapsed = Duration::from_secs(43_200);
        let broker = BrokerReport {
            has_store: true,
            has_selector: true,
            elapsed,
            topics: topics.collect(),
            ..Default::default()
        };
        Reports {
            racks: [1, 2].map(|id| (id, Some(id.to_string()))).into(),
            brokers: [(1, broker.clone()), (2, broker)].into(),
        }
    }

    fn messages(reports: &Reports) -> Vec<String> {
        let mut findings = Findings::default();
        check(reports, &mut findings);
        findings.all.into_iter().map(|it| format!("{}: {}", it.level.name(), it.message)).collect()
    }

    #[test]
    fn topics_gain_if_their_leaders_can_fill_objects() {
        assert!(messages(&reports(&[])).is_empty());
        assert_eq!(messages(&reports(&[("a", 80), ("__consumer_offsets", 80)])).len(), 1);
        assert_eq!(
            messages(&reports(&[("a", 10), ("b", 50), ("tiny", 1), ("relayed", 100), ("__consumer_offsets", 9)])),
            [
                "ok: replication sends 280.00 GiB a day between racks and 400.00 GiB through the store, at the mean rate of 12 hours",
                "note: these topics would gain from the relay: b (200.00 GiB a day), a (40.00 GiB a day)",
            ]
        );
    }

    #[test]
    fn obstacles_are_named_only_once_a_topic_has_the_relay() {
        let [without, with] = ["other", "relayed"].map(|topic| {
            let mut reports = reports(&[(topic, 0)]);
            reports.racks.insert(1, None);
            reports.brokers.insert(2, BrokerReport::default());
            reports.brokers.get_mut(&1).unwrap().problems[1] = Some("denied".to_owned());
            messages(&reports)
        });
        assert!(without.is_empty());
        assert_eq!(
            with,
            [
                "warning: the relay needs a rack on broker 1",
                "warning: the relay needs a store on broker 2",
                "warning: the relay's downloads fail on broker 1: denied",
                "note: consumers cross racks without a replica selector on broker 2",
            ]
        );
    }
}
