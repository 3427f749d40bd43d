//! Topic policies that are invalid, unenforced or violated. A user who may not read them gets no finding.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::admin::TopicDescription;
use milena_client::{Admin, Error, Target};
use milena_config::alter::Resource;
use milena_config::policy::{
    LOWERABLE, Policies, Policy, RETENTION_MS, UNENFORCING_NODES_KEY, Violation, is_only_compacted, key,
};
use milena_config::topic::override_value;
use milena_config::{Overrides, definition};

use super::{Findings, Level};
use crate::configs::describe;
use crate::policies::{BrokerKeys, near_misses};
use crate::{abbreviate, enumerate, recovery};

const CHECK: &str = "policies";
const CLEANUP_POLICY: &str = "cleanup.policy";
const MAX_VIOLATIONS_SHOWN: usize = 50;

pub(super) async fn check(admin: &Admin, brokers: &[i32], topics: &[TopicDescription], findings: &mut Findings) {
    let requests = Vec::from_iter(brokers.iter().map(|&id| BrokerKeys::read(admin, id)));
    let responses = brokers.iter().zip(join_all(requests).await);
    let by_broker = responses.filter_map(|(&id, keys)| Some((id, keys.ok()?))).collect::<BTreeMap<_, _>>();
    if by_broker.values().all(|keys| *keys == BrokerKeys::default()) {
        return;
    }

    if let Err(error) = check_cluster(admin, by_broker, topics, findings).await {
        findings.failed(CHECK, &error);
    }
}

async fn check_cluster(
    admin: &Admin,
    mut by_broker: BTreeMap<i32, BrokerKeys>,
    topics: &[TopicDescription],
    findings: &mut Findings,
) -> Result<(), Error> {
    let mut unenforcing =
        by_broker.iter().filter(|(_, keys)| keys.are_unknown).map(|(id, _)| *id).collect::<BTreeSet<_>>();
    by_broker.retain(|_, keys| !keys.are_unknown);
    let fullest = by_broker.iter().max_by_key(|(_, keys)| keys.statics.len() + keys.dynamic.len());
    if let Some((&broker, _)) = fullest {
        unenforcing.extend(unenforcing_nodes(admin, broker).await?);
    }
    if !unenforcing.is_empty() {
        let ids = enumerate(unenforcing);
        let message = format!("these nodes run Kafka or an earlier Milena, and enforce no policy: {ids}");
        let advice =
            "Upgrade them. As the active controller they accept any change, and as leaders they delete records.";
        findings.add(Level::Warning, CHECK, message, advice);
    }

    let Some((&broker, keys)) = fullest else { return Ok(()) };
    let policies = keys.policies();
    check_stored_keys(&policies, &by_broker, findings);
    check_static_keys(broker, &by_broker, findings);
    check_patterns(&policies, topics, findings);

    let bounded = Vec::from_iter(
        policies.all().iter().flat_map(Policy::bounded_configs).chain([CLEANUP_POLICY]).collect::<BTreeSet<_>>(),
    );
    let has_bounds = |name: &&String| policies.bounding(name).any(|policy| policy.bounded_configs().next().is_some());
    let names = Vec::from_iter(topics.iter().map(|topic| &topic.name).filter(has_bounds).cloned());
    let configs = describe(admin, Target::Broker(broker), Resource::Topic, &names, &bounded).await?;
    check_topics(&policies, topics, &configs, findings);
    Ok(())
}

/// A broker also knows the controllers, which a client cannot reach.
async fn unenforcing_nodes(admin: &Admin, broker: i32) -> Result<BTreeSet<i32>, Error> {
    let names = [broker.to_string()];
    let described = describe(admin, Target::Broker(broker), Resource::Broker, &names, &[UNENFORCING_NODES_KEY]).await?;
    let lists = described.values().filter_map(|values| values.get(UNENFORCING_NODES_KEY));
    Ok(lists.flat_map(|ids| ids.split(',')).filter_map(|id| id.parse().ok()).collect())
}

fn check_stored_keys(policies: &Policies, by_broker: &BTreeMap<i32, BrokerKeys>, findings: &mut Findings) {
    for error in policies.errors() {
        let advice =
            format!("It has no effect. Correct it, or run `milena config unset broker default {}`.", error.name());
        findings.add(Level::Error, CHECK, error.to_string(), advice);
    }

    for (id, keys) in by_broker.iter().filter(|(_, keys)| !keys.misplaced.is_empty()) {
        let message = format!("set for broker {id} alone, and without effect: {}", enumerate(keys.misplaced.keys()));
        let advice = format!("Set them on `broker default`, and remove them with `milena config unset broker {id}`.");
        findings.add(Level::Error, CHECK, message, advice);
    }
}

fn check_static_keys(reference: i32, by_broker: &BTreeMap<i32, BrokerKeys>, findings: &mut Findings) {
    let statics = &by_broker[&reference].statics;
    let others = Vec::from_iter(by_broker.iter().filter(|(_, keys)| keys.statics != *statics).map(|(id, _)| *id));
    let advice = "Give every node the same keys, or set them with `milena config set broker default`.";
    if !others.is_empty() {
        let message = format!("{}: other static policies than broker {reference}", recovery::brokers(&others));
        findings.add(Level::Warning, CHECK, message, advice);
    } else if !statics.is_empty() {
        findings.add(Level::Note, CHECK, "static policies hold only if the controllers have them too", advice);
    }

    let differing = enumerate(by_broker.values().flat_map(|keys| keys.differing.keys()).collect::<BTreeSet<_>>());
    if !differing.is_empty() {
        let message = format!(
            "the active controller and the brokers differ in static keys, and only its values guard topics and configs: {differing}"
        );
        findings.add(Level::Warning, CHECK, message, advice);
    }
}

fn check_patterns(policies: &Policies, topics: &[TopicDescription], findings: &mut Findings) {
    let names = Vec::from_iter(topics.iter().map(|topic| topic.name.as_str()));
    for policy in policies.all() {
        for message in near_misses(policy, &names) {
            findings.add(Level::Note, CHECK, message, "Add those topics to its `topics`, if they are meant.");
        }

        if !policy.lowerable().is_empty() {
            let message =
                format!("policy {} allows a lower retention of: {}", policy.name, abbreviate(policy.lowerable()));
            let advice =
                format!("Afterwards, run `milena config unset broker default {}`.", key(&policy.name, LOWERABLE));
            findings.add(Level::Note, CHECK, message, advice);
        }

        let unmatched = abbreviate(policy.unmatched_patterns(&names));
        if !unmatched.is_empty() {
            let message = format!("policy {} protects no topic with: {unmatched}", policy.name);
            findings.add(Level::Note, CHECK, message, "Check the spelling, unless these topics are yet to be created.");
        }
    }
}

fn check_topics(
    policies: &Policies,
    topics: &[TopicDescription],
    configs: &BTreeMap<String, Overrides>,
    findings: &mut Findings,
) {
    let mut violations = Vec::new();
    let mut totals = BTreeMap::<&str, usize>::new();
    for topic in topics {
        for policy in policies.bounding(&topic.name) {
            *totals.entry(&policy.name).or_default() += topic.partitions.len();
            violations.extend(violations_of(policy, topic, configs.get(&topic.name)));
        }
    }
    violations.extend(policies.all().iter().filter_map(|policy| policy.check_total(*totals.get(&*policy.name)?).err()));

    let advice = "It keeps working, and only a change for the worse is refused. Correct it, or change the policy.";
    for violation in violations.iter().take(MAX_VIOLATIONS_SHOWN) {
        findings.add(Level::Warning, CHECK, violation.to_string(), advice);
    }
    if violations.len() > MAX_VIOLATIONS_SHOWN {
        let message = format!("{} more violations", violations.len() - MAX_VIOLATIONS_SHOWN);
        findings.add(Level::Warning, CHECK, message, advice);
    }

    if violations.is_empty() && !policies.all().is_empty() {
        let names = abbreviate(policies.all().iter().map(|policy| &policy.name));
        let protected = topics.iter().filter(|topic| policies.check_deletion(&topic.name).is_err()).count();
        findings.ok(CHECK, format!("{names}: no violations, {protected} of {} topics protected", topics.len()));
    }
}

fn violations_of(policy: &Policy, topic: &TopicDescription, configs: Option<&Overrides>) -> Vec<Violation> {
    let name = &topic.name;
    let mut verdicts = vec![policy.check_name(name), policy.check_partitions(name, topic.partitions.len())];

    let fewest_replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min();
    verdicts.extend(fewest_replicas.map(|replicas| policy.check_replication_factor(name, replicas)));

    let cleanup = definition::topic().get(CLEANUP_POLICY).and_then(|config| override_value(configs?, config));
    let applies = |config: &&str| *config != RETENTION_MS || !cleanup.as_ref().is_some_and(is_only_compacted);
    for config in policy.bounded_configs().filter(applies).filter_map(|config| definition::topic().get(config)) {
        // The configs that Kafka lacks are described only where they are set, so a broker's default is unknown.
        let default = || config.broker_key.is_none().then(|| config.default.clone());
        let value = configs.and_then(|configs| override_value(configs, config).or_else(default));
        verdicts.extend(value.map(|value| policy.check_config(name, config.name, None, &value)));
    }
    verdicts.into_iter().filter_map(Result::err).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_key_without_effect_is_an_error_and_different_files_are_a_warning() {
        let protect = |value: &str| Overrides::from([("milena.policy.p.protect".to_owned(), value.to_owned())]);
        let by_broker = BTreeMap::from([
            (1, BrokerKeys { statics: protect("true"), dynamic: protect("yes"), ..Default::default() }),
            (2, BrokerKeys { misplaced: protect("true"), ..Default::default() }),
        ]);

        let mut findings = Findings::default();
        check_stored_keys(&by_broker[&1].policies(), &by_broker, &mut findings);
        check_static_keys(1, &by_broker, &mut findings);

        let expected =
            [(Level::Error, "value yes"), (Level::Error, "broker 2 alone"), (Level::Warning, "2: other static")];
        assert_eq!(findings.all.len(), expected.len());
        for (finding, (level, text)) in findings.all.iter().zip(expected) {
            assert!(finding.level == level && finding.message.contains(text), "{finding:?}");
        }
    }
}
