//! Compares alterations with the responses of an Apache Kafka 4.4.0 node, in request order.

use std::collections::HashMap;
use std::path::Path;

use milena_config::alter::{self, Edit, Operation, Resource};
use milena_config::broker::DynamicConfig;
use milena_config::{
    AlterError, BrokerConfig, Overrides, Settings, TopicConfig, client_metrics, dynamic, effect, group, topic,
};

const STATICS: &str = "process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://127.0.0.1:27191,CONTROLLER://127.0.0.1:27192
advertised.listeners=PLAINTEXT://127.0.0.1:27191
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
controller.quorum.bootstrap.servers=127.0.0.1:27192
log.dirs=/data
foo.bar=1
listener.name.plaintext.max.connections=99
log.cleanup.policy=delete, compact
log.retention.hours=24";

struct Node {
    config: BrokerConfig,
    resources: HashMap<String, Overrides>,
}

impl Node {
    fn new() -> Self {
        let mut settings = Settings::new();
        settings.file(Path::new("server.properties"), STATICS).unwrap();
        Self { config: BrokerConfig::load(&settings).unwrap(), resources: HashMap::new() }
    }

    fn alter(&mut self, kind: &str, name: &str, edits: &[Edit<'_>]) -> Result<(), AlterError> {
        let resource = match kind {
            "TOPIC" => Resource::Topic,
            "BROKER" => Resource::Broker,
            "GROUP" => Resource::Group,
            _ => Resource::ClientMetrics,
        };
        let existing = self.resources.get(&format!("{kind} {name}")).cloned().unwrap_or_default();
        if resource == Resource::Broker {
            alter::check_shape(edits)?;
            dynamic::check_alter(&self.config, name != "-", edits)?;
        }
        let new = alter::apply(&existing, &alter::incremental(resource, &existing, edits)?);
        match resource {
            Resource::Topic => topic::validate(&self.config, &new, &existing)?,
            Resource::Group => group::validate(&self.config, &new)?,
            Resource::ClientMetrics => client_metrics::validate(name, &new)?,
            Resource::Broker => {
                let mut dynamic = self.config.dynamic().clone();
                *if name == "-" { &mut dynamic.default } else { &mut dynamic.broker } = new.clone();
                let (config, ignored) = self.config.with_dynamic(dynamic);
                assert!(ignored.is_empty(), "{ignored:?}");
                self.config = config;
            }
        }
        self.resources.insert(format!("{kind} {name}"), new);
        Ok(())
    }
}

fn edit(text: &str) -> Edit<'_> {
    let (operation, text) = match text.split_at(1) {
        ("+", rest) => (Operation::Append, rest),
        ("-", rest) => (Operation::Subtract, rest),
        ("!", rest) => (Operation::Delete, rest),
        _ => (Operation::Set, text),
    };
    let (name, value) = text.split_once('=').unwrap_or((text, ""));
    Edit { name, operation, value: Some(value) }
}

#[test]
fn alterations_get_the_same_results_as_in_kafka() {
    let mut node = Node::new();
    let mut wrong = Vec::new();
    for line in include_str!("../data/alter.tsv").lines() {
        let cells: Vec<&str> = line.split('\t').collect();
        if cells[0] == "@session" {
            node = Node::new();
            continue;
        }
        let edits: Vec<Edit<'_>> = cells[2].split(';').map(edit).collect();
        let got = match node.alter(cells[0], cells[1], &edits) {
            Ok(()) => "ok".to_owned(),
            Err(error) => format!("{}\t{error}", error.code()),
        };
        let expected = cells[3..].join("\t");
        if got != expected {
            wrong.push(format!("{} {} {}\n  expected {expected}\n  got      {got}", cells[0], cells[1], cells[2]));
        }
    }
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

impl Node {
    fn alter_broker(&mut self, edits: &str) -> Result<(), String> {
        self.alter("BROKER", "1", &edits.split(';').map(edit).collect::<Vec<_>>()).map_err(|error| error.to_string())
    }
}

#[test]
fn dynamic_values_are_resolved_without_revealing_text() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("values");
    std::fs::write(&file, "ms=77\npolicy=compact\npassword=hunter2").unwrap();
    let reference = |key: &str| format!("${{f:{}:{key}}}", file.display());
    let mut node = Node::new();
    let retention = format!("log.retention.ms={}", reference("ms"));
    assert!(node.alter_broker(&retention).unwrap_err().ends_with("Not a number of type LONG"));
    let class = "org.apache.kafka.common.config.provider.FileConfigProvider";
    assert!(node.alter_broker("config.providers=f;config.providers.f.class=Vault").is_err());
    node.alter_broker(&format!("config.providers=f;config.providers.f.class={class};{retention}")).unwrap();
    node.alter_broker(&format!("log.cleanup.policy={}", reference("policy"))).unwrap();
    assert_eq!(node.config.log_retention_ms(), 77);
    assert!(TopicConfig::new(&node.config, &Overrides::new()).cleanup_policy.compact);
    assert_eq!(node.config.dynamic().broker["log.retention.ms"], reference("ms"));

    let secret = reference("password");
    for key in ["log.roll.ms", "compression.type", "cordoned.log.dirs", "max.connections.per.ip.overrides", "listeners"]
    {
        let error = node.alter_broker(&format!("{key}={secret}")).unwrap_err();
        assert!(error.contains(&secret) && !error.contains("hunter2"), "{error}");
    }
    node.alter_broker(&format!("ssl.provider={secret};listener.name.x.broker.rack={secret}")).unwrap();
    node.alter_broker(&format!("max.connections.per.ip.overrides={secret}:1")).unwrap();
    assert!(node.config.effective().values().all(|value| !value.contains("hunter2")));

    // Some files of /proc block their reader.
    assert!(node.alter_broker("log.roll.ms=${f:/proc/self/status:Pid}").is_err());
}

#[test]
fn a_static_provider_that_is_not_available_does_not_block_dynamic_references() {
    let mut settings = Settings::new();
    settings.file(Path::new("f"), &format!("{STATICS}\nconfig.providers=v,e\nconfig.providers.v.class=Vault")).unwrap();
    let mut node = Node { config: BrokerConfig::load(&settings).unwrap(), resources: HashMap::new() };
    node.alter_broker("config.providers.e.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider").unwrap();
}

#[test]
fn a_stored_key_that_breaks_a_rule_is_dropped_alone() {
    let overrides = |pairs: &[(&str, &str)]| pairs.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
    for broken in [
        &[("cordoned.log.dirs", "/gone")][..],
        &[("max.connections.per.ip", "0"), ("max.connections.per.ip.overrides", "${e:GONE}")],
        // The error of this one names log.cleaner.dedupe.buffer.size.
        &[("log.cleaner.threads", "1000")],
    ] {
        let default: Overrides = overrides(&[("compression.type", "lz4"), ("log.retention.ms", "-1")]);
        let stored = DynamicConfig { broker: overrides(broken), default: default.clone() };
        let (config, ignored) = Node::new().config.with_dynamic(stored);
        assert_eq!(*config.dynamic(), DynamicConfig { broker: Overrides::new(), default }, "{broken:?}");
        assert_eq!((config.log_retention_ms(), ignored.len()), (-1, broken.len()));
    }
}

#[test]
fn stored_broker_keys_that_are_no_longer_dynamic_are_skipped() {
    let mut node = Node::new();
    let stored = [
        ("advertised.listeners", "PLAINTEXT://old:1"),
        ("log.message.format.version", "2.8"),
        ("log.retention.ms", "5"),
    ];
    let broker = stored.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let (config, ignored) = node.config.with_dynamic(DynamicConfig { broker, default: Overrides::new() });
    assert_eq!(ignored.iter().map(|error| error.name()).collect::<Vec<_>>(), ["advertised.listeners"]);
    assert_eq!((&*config.advertised_listeners()[0].host, config.log_retention_ms()), ("127.0.0.1", 5));
    assert_eq!(effect::dynamic_without_effect(&config), ["log.message.format.version"]);
    node.config = config;
    node.alter_broker("log.retention.ms=6").unwrap();
}

#[test]
fn a_dynamic_copy_lag_cannot_exceed_the_local_retention() {
    for unit in ["ms", "bytes"] {
        let mut node = Node::new();
        node.alter_broker(&format!("log.local.retention.{unit}=5;log.remote.copy.lag.{unit}=5")).unwrap();
        let error = node.alter_broker(&format!("log.remote.copy.lag.{unit}=6")).unwrap_err();
        assert!(error.contains(&format!("must not exceed log.local.retention.{unit} (effective value: 5)")), "{error}");
    }
}

#[test]
fn a_stored_group_setting_is_held_within_the_brokers_current_bounds() {
    let broker = Node::new().config;
    for (stored, expected) in [("600000", 60_000), ("1", 45_000), ("50000", 50_000)] {
        let overrides = Overrides::from([("consumer.session.timeout.ms".to_owned(), stored.to_owned())]);
        assert_eq!(milena_config::group_key::CONSUMER_SESSION_TIMEOUT_MS.get(&broker, Some(&overrides)), expected);
    }
}
