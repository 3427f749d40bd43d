//! The keys of topic policies, and their bounds.

use milena_config::broker::DynamicConfig;
use milena_config::describe::{self, Options};
use milena_config::mirror::NameFilter;
use milena_config::policy::{Policies, key};
use milena_config::{BrokerConfig, Overrides, Settings, definition, effect};

fn keys(settings: &[(&str, &str)]) -> Overrides {
    settings.iter().map(|(setting, value)| (key("p", setting), (*value).to_owned())).collect()
}

fn settings(lines: &[&str]) -> Settings {
    let mut settings = Settings::new();
    for line in lines {
        settings.override_flag(line).unwrap();
    }
    settings
}

#[test]
fn a_typo_prevents_startup() {
    let many = format!("milena.policy.p.topics={}", ["a"; 101].join(","));
    for (line, reason) in [
        ("milena.policy.protect=true", "NAME.SETTING"),
        ("milena.policies.p.protect=true", "NAME.SETTING"),
        ("milena.policy.p.protected=true", "its settings are"),
        ("milena.policy.eu.prod.protect=true", "has no dot"),
        ("milena.policy.p.protect=yes", "true or false"),
        ("milena.policy.p.topics=", "* for all"),
        ("milena.policy.p.topics=a b", "commas separate"),
        ("milena.policy.p.topics=.*", "no regular expressions"),
        ("milena.policy.p.exclude=^a$", "no regular expressions"),
        (&many, "1 to 100"),
        ("milena.policy.p.max.partitions=-1", "positive"),
        ("milena.policy.p.config.retension.ms=1..", "did you mean retention.ms"),
        ("milena.policy.p.config.retention.ms=9..1", "ascending"),
        ("milena.policy.p.config.retention.ms=1d..", "plain numbers"),
        ("milena.policy.p.config.min.cleanable.dirty.ratio=NaN..", "plain numbers"),
        ("milena.policy.p.config.cleanup.policy=a..b", "Only a number"),
        ("milena.policy.p.config.cleanup.policy=compacted", "must be one of"),
        ("milena.policy.p.config.leader.replication.throttled.replicas=*", "throttles"),
    ] {
        let error = BrokerConfig::load(&settings(&[line])).map(drop).expect_err(line)[0].to_string();
        assert!(error.contains(reason) && error.contains("--override"), "{line}: {error}");
    }
}

#[test]
fn an_invalid_stored_key_is_skipped_alone_and_still_described() {
    let settings = settings(&["milena.policy.p.protect=true", "milena.policy.p.topics=a"]);
    assert_eq!((settings.warnings(), settings.without_effect()), (Vec::new(), None));

    let default = keys(&[("protect", "no"), ("topics", "b")]);
    let (config, _) =
        BrokerConfig::load(&settings).unwrap().with_dynamic(DynamicConfig { default, ..Default::default() });
    assert_eq!(["a", "b"].map(|topic| config.policies().check_deletion(topic).is_ok()), [true, false]);
    assert_eq!(config.policies().errors().len(), 1);
    assert!(effect::dynamic_without_effect(&config).is_empty());

    let described = describe::broker_default(&config, Options::default());
    assert_eq!(Vec::from_iter(described.iter().map(|it| it.value.as_deref())), [Some("no"), Some("b")]);
}

#[test]
fn the_index_selects_the_same_topics_as_the_patterns() {
    let patterns = ["*", "a", "ab", "a*", "ab*", "*b", "*ab", "*b*", "a*a", "a*b*ba"];
    let mut stored = Overrides::new();
    let mut filters = Vec::new();
    for number in 0..100 {
        let name = format!("{number:02}");
        let [included, excluded] = [number / 10, number % 10].map(|index| patterns[index].to_owned());
        stored.extend([(key(&name, "topics"), included.clone()), (key(&name, "exclude"), excluded.clone())]);
        filters.push((name, NameFilter { included: vec![included], excluded: vec![excluded] }));
    }

    let policies = Policies::parse(&[&stored]);
    for topic in ["", "a", "b", "aa", "ab", "ba", "aba", "abba", "bab", "äb"] {
        let expected = filters.iter().filter(|(_, filter)| filter.matches(topic)).map(|(name, _)| name);
        assert!(policies.of(topic).map(|policy| &policy.name).eq(expected), "{topic}");
    }
}

#[test]
fn a_bound_refuses_only_a_new_or_worse_violation() {
    for (config, bound, before, after, is_accepted) in [
        ("retention.ms", "10..20", "15", "10", true),
        ("retention.ms", "10..20", "15", "9", false),
        ("retention.ms", "10..20", "5", "6", true),
        ("retention.ms", "10..20", "5", "4", false),
        ("retention.ms", "10..20", "5", "21", false),
        ("retention.ms", "..20", "30", "-1", false),
        ("retention.ms", "..20", "-1", "30", true),
        ("retention.ms", "10..", "10", "-1", true),
        ("retention.bytes", "..20", "10", "-7", false),
        ("min.cleanable.dirty.ratio", "0.2..0.5", "0.3", "0.51", false),
        ("compression.type", "lz4, zstd", "gzip", "zstd", true),
        ("compression.type", "lz4, zstd", "gzip", "snappy", false),
        ("preallocate", "FALSE", "true", "false", true),
        ("cleanup.policy", "compact", "compact", "compact,delete", false),
        ("cleanup.policy", "compact", "compact", "", false),
        ("cleanup.policy", "compact", "delete", "compact,delete", true),
    ] {
        let policies = Policies::parse(&[&keys(&[(&format!("config.{config}"), bound)])]);
        let [old, new] = [before, after].map(|text| definition::topic().get(config).unwrap().parse(text).unwrap());
        assert_eq!(policies.errors(), []);
        assert_eq!(policies.check_config("t", config, &old, &new).is_ok(), is_accepted, "{bound}: {before} to {after}");
        assert_eq!(policies.check_config("_schemas", config, &old, &new), Ok(()));
    }
}

#[test]
fn a_protected_topic_cannot_give_up_its_remote_segments() {
    let policies = Policies::parse(&[&keys(&[("protect", "true")])]);
    let config = definition::topic().get("remote.storage.enable").unwrap();
    let [on, off] = ["true", "false"].map(|text| config.parse(text).unwrap());
    assert!(policies.check_config("t", config.name, &on, &off).is_err());
    assert!(policies.check_config("t", config.name, &off, &on).is_ok());
}
