//! Judges the effective configs of topics. A replica can move to any broker, so the defaults of every broker count.

use std::borrow::Cow;
use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use milena_config::broker::DynamicConfig;
use milena_config::definition::{self, Definition};
use milena_config::policy::{
    COMPACTION_CONFIGS, RETENTION_MS, TopicClass, Violation, is_only_compacted, other_entries,
};
use milena_config::providers::is_provider_setting;
use milena_config::topic::{effective_value, override_value};
use milena_config::value::Value;
use milena_config::{BrokerConfig, Overrides};
use milena_metadata::{ConfigResource, ConfigResourceType, Image};
use milena_protocol::ErrorCode;
use milena_types::BrokerId;

use super::violated;
use crate::error::ApiError;
use crate::reports::BrokerReports;
use crate::work::Work;

const CLEANUP_POLICY: &str = "cleanup.policy";
static NONE: Overrides = Overrides::new();

/// Judges the resources of one request in order, each on top of the accepted ones before it. Two changes that are harmless
/// alone therefore cannot add up to a violation. The policies are those from before the request.
pub(crate) struct ConfigChecks<'a> {
    image: &'a Image,
    config: &'a BrokerConfig,
    reports: &'a BrokerReports,
    work: &'a Work,
    /// The new overrides of the accepted resources.
    accepted: BTreeMap<ConfigResource, Overrides>,
    /// A config for each distinct set of defaults among the brokers.
    brokers: OnceCell<BTreeMap<OwnDefaults, Cow<'a, BrokerConfig>>>,
    /// All topics, ascending within each class.
    classes: OnceCell<BTreeMap<TopicClass, Vec<&'a str>>>,
    /// By config and class, the first topic that does not override the config.
    inheritors: RefCell<BTreeMap<(&'static str, TopicClass), Option<&'a str>>>,
    /// The same among the topics whose `cleanup.policy` gives the config a meaning.
    affected: RefCell<BTreeMap<(&'static str, TopicClass), Option<&'a str>>>,
}

/// The defaults in which brokers can differ.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct OwnDefaults {
    statics: Overrides,
    dynamic: Overrides,
}

/// The change of a topic config's effective value on one broker.
struct ValueChange {
    config: &'static Definition,
    before: Value,
    after: Value,
}

impl<'a> ConfigChecks<'a> {
    pub(crate) fn new(image: &'a Image, config: &'a BrokerConfig, reports: &'a BrokerReports, work: &'a Work) -> Self {
        Self {
            image,
            config,
            reports,
            work,
            accepted: BTreeMap::new(),
            brokers: OnceCell::new(),
            classes: OnceCell::new(),
            inheritors: RefCell::default(),
            affected: RefCell::default(),
        }
    }

    pub(crate) fn check_new_topic(&self, topic: &str, overrides: &Overrides) -> Result<(), Violation> {
        let policies = Vec::from_iter(self.config.policies().bounding(topic));
        let bounded = policies.iter().flat_map(|policy| policy.bounded_configs()).collect::<BTreeSet<_>>();
        for config in bounded.into_iter().filter_map(|name| definition::topic().get(name)) {
            for broker in self.brokers().values().filter(|it| config.name != RETENTION_MS || expires(it, overrides)) {
                let value = effective_value(broker, overrides, config);
                for policy in &policies {
                    policy.check_config(topic, config.name, None, &value)?;
                }
            }
        }
        Ok(())
    }

    /// Judges the new overrides that a mirror gives its copy. The overrides need not be within the bounds.
    pub(crate) fn check_copy(&self, topic: &str, new: &Overrides) -> Result<(), Violation> {
        for ValueChange { config, before, after } in self.topic_changes(topic, new) {
            self.config.policies().check_protected_config(topic, config.name, &before, &after)?;
        }
        Ok(())
    }

    /// A protected topic cannot move to a broker whose defaults keep fewer records than those of all present replicas.
    pub(crate) fn check_move(&self, topic: &str, present: &[BrokerId], target: &[BrokerId]) -> Result<(), ApiError> {
        let policies = self.config.policies();
        if policies.check_deletion(topic).is_ok() || self.brokers().len() == 1 {
            return Ok(());
        }

        // The replica of an unregistered broker may have no config.
        let broker = |id: &BrokerId| self.brokers().get(&self.defaults_of(&ConfigResource::broker(*id)));
        let present = Vec::from_iter(present.iter().filter_map(broker));
        let overrides = self.overrides(&ConfigResource::topic(topic));
        for new in target.iter().filter_map(broker) {
            if present.iter().any(|old| std::ptr::eq(*old, new)) {
                continue;
            }
            for config in definition::topic().iter().filter(|config| config.broker_key.is_some()) {
                if COMPACTION_CONFIGS.contains(&config.name) && !is_in_use(config.name, new, overrides) {
                    continue;
                }
                let after = effective_value(new, overrides, config);
                let before = present.iter().map(|old| effective_value(old, overrides, config));
                let verdicts =
                    before.map(|before| policies.check_protected_config(topic, config.name, &before, &after));
                // The move is allowed if the change from any one present replica is.
                if let Some(Err(violation)) = verdicts.reduce(Result::or) {
                    return Err(inherited(&violation, config));
                }
            }
        }
        Ok(())
    }

    /// Judges the new overrides of a resource. Call it once nothing else can reject them.
    pub(crate) fn accept(&mut self, resource: &ConfigResource, new: Overrides) -> Result<(), ApiError> {
        let policies = self.config.policies();
        if policies.all().is_empty() {
            return Ok(());
        }

        if resource.kind == ConfigResourceType::TOPIC {
            for ValueChange { config, before, after } in self.topic_changes(&resource.name, &new) {
                policies.check_own_config(&resource.name, config.name, &before, &after).map_err(violated)?;
                if config.name != RETENTION_MS {
                    policies.check_bounds(&resource.name, config.name, Some(&before), &after).map_err(violated)?;
                }
            }
            self.check_retention_bound(resource, &new).map_err(violated)?;
            self.forget_inheritors(&resource.name, &new);
        } else if resource.kind == ConfigResourceType::BROKER {
            self.check_defaults(resource, &new)?;
            // The cached configs have the old defaults.
            self.brokers.take();
            self.affected.take();
        }

        self.accepted.insert(resource.clone(), new);
        Ok(())
    }

    /// A topic that is only compacted has no bound on `retention.ms`, so the value counts as new when that ends.
    fn check_retention_bound(&self, topic: &ConfigResource, new: &Overrides) -> Result<(), Violation> {
        let policies = self.config.policies();
        if policies.bounding(&topic.name).next().is_none() {
            return Ok(());
        }

        let old = self.overrides(topic);
        for broker in self.brokers().values().filter(|broker| expires(broker, new)) {
            let before = expires(broker, old).then(|| value_of(broker, old, RETENTION_MS));
            policies.check_bounds(&topic.name, RETENTION_MS, before.as_ref(), &value_of(broker, new, RETENTION_MS))?;
        }
        Ok(())
    }

    /// The effective values before and after, on each broker, of the overrides that differ.
    fn topic_changes(&self, topic: &str, new: &Overrides) -> Vec<ValueChange> {
        let mut changes = Vec::new();
        if self.config.policies().of(topic).next().is_none() {
            return changes;
        }

        let old = self.overrides(&ConfigResource::topic(topic));
        for config in definition::topic().iter().filter(|config| old.get(config.name) != new.get(config.name)) {
            for broker in self.brokers().values() {
                let before = effective_value(broker, old, config);
                let after = effective_value(broker, new, config);
                changes.push(ValueChange { config, before, after });
            }
        }
        changes
    }

    /// Judges a change of one broker's or the cluster's defaults, for each topic that inherits them.
    fn check_defaults(&self, resource: &ConfigResource, new: &Overrides) -> Result<(), ApiError> {
        let old = topic_defaults(self.overrides(resource));
        let new = topic_defaults(new);
        if old == new {
            return Ok(());
        }
        self.reject_references(&old, &new)?;

        // The config before and after the change, for each distinct broker that it reaches.
        let affected = if resource.name.is_empty() {
            let pair = |own: &OwnDefaults| [&old, &new].map(|cluster| self.broker_with(cluster, own));
            self.own_defaults().iter().map(pair).collect()
        } else {
            let cluster = self.cluster_defaults();
            let config_with =
                |dynamic| self.broker_with(&cluster, &OwnDefaults { dynamic, ..self.defaults_of(resource) });
            vec![[config_with(old), config_with(new)]]
        };

        // The topics are scanned only for a change that a policy may reject, and once for all brokers that it reaches.
        let mut scanned = Vec::new();
        for brokers in &affected {
            for config in definition::topic().iter() {
                let change = (config.name, brokers.each_ref().map(|broker| effective_value(broker, &NONE, config)));
                let (_, [before, after]) = &change;
                if before != after && !scanned.contains(&change) {
                    self.check_inheritors(config, before, after)?;
                    scanned.push(change);
                }
            }
        }
        Ok(())
    }

    /// Each broker resolves a reference to a config provider itself, so the controller cannot know the value.
    fn reject_references(&self, old: &Overrides, new: &Overrides) -> Result<(), ApiError> {
        for (key, _) in new.iter().filter(|(key, value)| value.contains("${") && old.get(*key) != Some(value)) {
            let restricting = inheritor_of(key).and_then(|config| self.config.policies().restricting(config.name));
            if let Some(policy) = restricting {
                let message =
                    format!("Policy {} must check {key}, so it cannot come from a config provider.", policy.name);
                return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
            }
        }
        Ok(())
    }

    /// Judges the change of a default for every topic that does not override it.
    fn check_inheritors(&self, config: &Definition, before: &Value, after: &Value) -> Result<(), ApiError> {
        let Some(may_refuse) = self.config.policies().may_refuse(config.name, before, after) else { return Ok(()) };

        // One topic stands for its class. A request can change many defaults of many brokers.
        let classes = self.classes().iter().filter(|(_, topics)| may_refuse(topics[0]));
        let policies = self.config.policies();
        let mut refusals = BTreeMap::new();
        for (class, topics) in classes {
            let Some(first) = self.first_inheritor(config, *class, topics) else { continue };
            let affected = || self.first_affected(config, *class, topics);
            let guarded = if COMPACTION_CONFIGS.contains(&config.name) { affected() } else { Some(first) };
            let bounded = if config.name == RETENTION_MS { affected() } else { Some(first) };

            if let Some(topic) = guarded
                && let Err(violation) = policies.check_protected_config(topic, config.name, before, after)
            {
                refusals.insert(topic, violation);
            } else if let Some(topic) = bounded
                && let Err(violation) = policies.check_bounds(topic, config.name, Some(before), after)
            {
                refusals.insert(topic, violation);
            }
        }
        refusals.first_key_value().map_or(Ok(()), |(_, violation)| Err(inherited(violation, config)))
    }

    fn first_affected(&self, config: &Definition, class: TopicClass, topics: &[&'a str]) -> Option<&'a str> {
        *self.affected.borrow_mut().entry((config.name, class)).or_insert_with(|| {
            self.work.scan(topics.iter().copied()).find(|topic| {
                let overrides = self.overrides(&ConfigResource::topic(topic));
                inherits(overrides, config) && self.brokers().values().any(|it| is_in_use(config.name, it, overrides))
            })
        })
    }

    fn classes(&self) -> &BTreeMap<TopicClass, Vec<&'a str>> {
        self.classes.get_or_init(|| {
            let mut classes = BTreeMap::<_, Vec<_>>::new();
            for topic in self.work.scan(self.image.topics().names()) {
                classes.entry(self.config.policies().class_of(topic)).or_default().push(topic);
            }
            classes
        })
    }

    fn first_inheritor(&self, config: &Definition, class: TopicClass, topics: &[&'a str]) -> Option<&'a str> {
        *self.inheritors.borrow_mut().entry((config.name, class)).or_insert_with(|| {
            self.work
                .scan(topics.iter().copied())
                .find(|topic| inherits(self.overrides(&ConfigResource::topic(topic)), config))
        })
    }

    /// Drops the cached inheritors that a topic's new overrides may change.
    fn forget_inheritors(&self, topic: &str, new: &Overrides) {
        let mut inheritors = self.inheritors.borrow_mut();
        if inheritors.is_empty() {
            return;
        }

        let old = self.overrides(&ConfigResource::topic(topic));
        let class = self.config.policies().class_of(topic);
        let has_changed = |name: &str| old.get(name) != new.get(name);
        for config in COMPACTION_CONFIGS.into_iter().chain([RETENTION_MS]) {
            if has_changed(CLEANUP_POLICY) || has_changed(config) {
                self.affected.borrow_mut().remove(&(config, class));
            }
        }
        for config in definition::topic().iter().filter(|config| inherits(old, config) != inherits(new, config)) {
            inheritors.remove(&(config.name, class));
        }
    }

    fn overrides(&self, resource: &ConfigResource) -> &Overrides {
        let stored = || self.image.configs().get(resource).map(|overrides| &**overrides);
        self.accepted.get(resource).or_else(stored).unwrap_or(&NONE)
    }

    fn cluster_defaults(&self) -> Overrides {
        topic_defaults(self.overrides(&ConfigResource::default_broker()))
    }

    /// A broker that has not reported its static defaults most likely has those of another broker, or else of this node.
    fn defaults_of(&self, broker: &ConfigResource) -> OwnDefaults {
        let others = self.image.cluster().brokers().map(|broker| broker.id);
        let mut candidates = broker.name.parse().ok().map(BrokerId).into_iter().chain(others);
        let reported = candidates.find_map(|id| self.reports.static_retention(id));
        OwnDefaults {
            statics: reported.cloned().unwrap_or_else(|| self.config.static_retention()),
            dynamic: topic_defaults(self.overrides(broker)),
        }
    }

    /// The distinct defaults that single brokers have, and those of a broker that joins later.
    fn own_defaults(&self) -> BTreeSet<OwnDefaults> {
        let joining = OwnDefaults { dynamic: Overrides::new(), ..self.defaults_of(&ConfigResource::default_broker()) };
        let resources = self.image.cluster().brokers().map(|broker| ConfigResource::broker(broker.id));
        resources.map(|resource| self.defaults_of(&resource)).chain([joining]).collect()
    }

    fn brokers(&self) -> &BTreeMap<OwnDefaults, Cow<'a, BrokerConfig>> {
        self.brokers.get_or_init(|| {
            let cluster = self.cluster_defaults();
            self.own_defaults()
                .iter()
                .map(|own| (own.clone(), self.broker_with(&cluster, own)))
                .collect::<BTreeMap<_, _>>()
        })
    }

    /// A broker with the other static settings of this node. Like a real one, it falls back from an invalid value.
    fn broker_with(&self, cluster: &Overrides, own: &OwnDefaults) -> Cow<'a, BrokerConfig> {
        let local = self.config.dynamic();
        if topic_defaults(&local.default) == *cluster
            && topic_defaults(&local.broker) == own.dynamic
            && self.config.static_retention() == own.statics
        {
            return Cow::Borrowed(self.config);
        }

        let dynamic = DynamicConfig { broker: own.dynamic.clone(), default: cluster.clone() };
        Cow::Owned(self.config.with_defaults_of(&own.statics, dynamic))
    }
}

/// Whether `retention.ms` has a meaning for a topic on this broker.
fn expires(broker: &BrokerConfig, overrides: &Overrides) -> bool {
    !is_only_compacted(&value_of(broker, overrides, CLEANUP_POLICY))
}

/// The same for `retention.ms` or a config of compaction. A protected topic cannot become compacted.
fn is_in_use(config: &str, broker: &BrokerConfig, overrides: &Overrides) -> bool {
    if config == RETENTION_MS {
        return expires(broker, overrides);
    }
    matches!(value_of(broker, overrides, CLEANUP_POLICY), Value::List(entries) if entries.iter().any(|it| it == "compact"))
}

fn value_of(broker: &BrokerConfig, overrides: &Overrides, name: &str) -> Value {
    effective_value(broker, overrides, definition::topic().get(name).expect("topics have this config"))
}

fn inherits(overrides: &Overrides, config: &Definition) -> bool {
    override_value(overrides, config).is_none()
}

fn inherited(violation: &Violation, config: &Definition) -> ApiError {
    let message = format!("{violation}. It inherits the brokers' default, so give it its own {} first.", config.name);
    ApiError::new(ErrorCode::POLICY_VIOLATION, message)
}

/// The topic config whose default is this broker key.
fn inheritor_of(key: &str) -> Option<&'static Definition> {
    static BY_KEY: LazyLock<BTreeMap<&str, &Definition>> = LazyLock::new(|| {
        definition::topic().iter().filter_map(|config| Some((config.broker_key?, config))).collect::<BTreeMap<_, _>>()
    });
    BY_KEY.get(key).copied()
}

/// The dynamic broker settings on which the configs of topics depend.
fn topic_defaults(settings: &Overrides) -> Overrides {
    let relevant = other_entries(settings).filter(|(key, _)| inheritor_of(key).is_some() || is_provider_setting(key));
    relevant.map(|(key, value)| (key.clone(), value.clone())).collect()
}
