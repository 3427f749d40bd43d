//! The keys of mirrors.

use std::collections::BTreeSet;

use milena_config::broker::DynamicConfig;
use milena_config::describe::{self, Options};
use milena_config::mirror::{self, Mirror, NameFilter, RejoinPoint, State, TopicMirror};
use milena_config::{BrokerConfig, Overrides, Settings, dynamic, effect};
use milena_types::{LeaderEpoch, Offset};

/// Parses `name=value|name=value`.
fn overrides(text: &str) -> Overrides {
    let pairs = text.split('|').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn a_star_stands_for_any_text() {
    for (pattern, matching, others) in [
        ("a.b", "a.b", "axb a.bc"),
        ("a*", "a abc", "ba"),
        ("a*a", "aa aéa", "a aab"),
        ("*b**c*", "bc abxcd", "cb"),
        ("a*bb*b", "abbb", "abb"),
    ] {
        let filter = NameFilter { included: vec![pattern.to_owned()], excluded: Vec::new() };
        assert!(matching.split(' ').all(|name| filter.matches(name)), "{pattern}");
        assert!(!others.split(' ').any(|name| filter.matches(name)), "{pattern}");
    }
}

#[test]
fn a_mirror_selects_no_excluded_promoted_or_unnamed_internal_topic() {
    for (settings, expected) in [
        ("", "a b.c _schemas"),
        ("topics=*", "a b.c _schemas"),
        ("topics=a\n__*", "a __x"),
        ("topics.exclude=_*\na", "b.c"),
        ("promoted.topic.b.c=true", "a _schemas"),
        ("promoted=true", ""),
    ] {
        let mut mirror = Mirror::default();
        overrides(settings).iter().for_each(|(name, value)| mirror.set(name, value).unwrap());
        let selected = ["a", "b.c", "_schemas", "__x"].into_iter().filter(|name| mirror.selects_topic(name));
        assert_eq!(Vec::from_iter(selected).join(" "), expected, "{settings}");
    }
}

#[test]
fn a_copy_gets_a_valid_value_or_none_in_place_of_a_vendors() {
    let unlimited = "9223372036854775807";
    for (key, value, expected) in [
        ("delete.retention.ms", "-1", Some("4611686018427387903")),
        ("retention.ms", "-2", Some("-1")),
        ("retention.ms", "infinite", Some("-1")),
        ("retention.bytes", "18446744073709551615", Some("-1")),
        ("cleanup.policy", "Delete, COMPACT", Some("compact,delete")),
        ("cleanup.policy", "none", Some("")),
        ("compression.type", "none", Some("uncompressed")),
        ("compression.type", "ZSTD", Some("zstd")),
        ("compression.type", "brotli", None),
        ("message.timestamp.type", "logappendtime", Some("LogAppendTime")),
        ("message.timestamp.after.max.ms", "-1", Some(unlimited)),
        ("max.message.bytes", "4294967295", Some("2147483647")),
        ("max.message.bytes", "", None),
        ("min.compaction.lag.ms", "-1", Some("0")),
        ("max.compaction.lag.ms", "-1", Some(unlimited)),
        ("max.compaction.lag.ms", "0", None),
    ] {
        let copy = Mirror::default().copy_configs("t", overrides(&format!("{key}={value}")));
        assert_eq!(copy.values.get(key).map(String::as_str), expected, "{key}={value}");
        assert_eq!(copy.adjustments.len(), 1, "{key}={value}");
    }

    let copy = Mirror::default().copy_configs("t", overrides("min.compaction.lag.ms=9|max.compaction.lag.ms=5"));
    assert_eq!(copy.values, overrides("min.compaction.lag.ms=9|max.compaction.lag.ms=9"));

    // An override ends the notice.
    let mirror = Mirror { topic_configs: overrides("delete.retention.ms=7"), ..Mirror::default() };
    assert!(mirror.copy_configs("t", overrides("delete.retention.ms=-1")).adjustments.is_empty());
}

#[test]
fn mirrors_are_read_from_the_cluster_configs() {
    let cluster = overrides(
        "log.retention.ms=1|milena.mirror.a.groups=g,h\ni|milena.mirror.a.client.ssl.key.password=hunter2|\
         milena.mirror.a.later=1|milena.mirror.a-b.throttle=5|milena.mirrors.producer.id.floor=7",
    );
    let mirrors = Mirror::all(&cluster);
    assert_eq!(Vec::from_iter(mirrors.keys()), ["a", "a-b"]);
    assert_eq!(mirrors["a"].groups.included, ["g,h", "i"]);
    assert_eq!(mirrors["a"].client, overrides("ssl.key.password=hunter2"));
    assert_eq!([mirrors["a"].throttle, mirrors["a-b"].throttle], [None, Some(5)]);
    assert_eq!(mirror::producer_id_floor(&cluster), 7);
    assert!(!format!("{mirrors:?}").contains("hunter2"));
}

#[test]
fn a_topics_keys_are_read_as_they_were_written() {
    for text in [
        "frozen",
        "copying mirror=m foreign=0..100000 cluster=any promotion=1 cluster=text",
        "promoted mirror=m foreign=4..9 promotion=12 forced=false gap=0 time=1800 cluster=c",
        "promoted mirror=topic foreign=4..9 promotion=12 forced=true gap=5 topic=AQ cluster=c",
    ] {
        assert_eq!(TopicMirror::parse(text).to_string(), text);
    }
    assert_eq!(TopicMirror::parse("of-a-later-release").state, State::Frozen);
    let topic =
        overrides("milena.mirror=frozen|milena.mirror.cut.10=3:40,5:60|milena.mirror.halt.2=why|retention.ms=1");
    let cut = |epoch, offset| RejoinPoint { epoch: LeaderEpoch(epoch), offset: Offset(offset) };
    assert_eq!(Vec::from_iter(mirror::rejoin_points(&topic)), [(10, vec![cut(3, 40), cut(5, 60)])]);
    assert_eq!(Vec::from_iter(mirror::halts(&topic)), [(2, "why")]);
    assert_eq!(mirror::without_keys(&topic), overrides("retention.ms=1"));
}

#[test]
fn a_request_gives_the_sources_client_only_a_login_and_pem_text() {
    let valid = overrides(
        "security.protocol=sasl_ssl |sasl.mechanism=PLAIN|ssl.truststore.type=PEM|\
         sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required password=hunter2;|\
         ssl.truststore.certificates=-----BEGIN CERTIFICATE-----",
    );
    assert_eq!(mirror::check_client(&valid), Ok(()));
    assert_eq!(mirror::check_client(&Overrides::new()), Ok(()));
    for added in [
        "ssl.keystore.location=hunter2.pem",
        "ssl.keystore.key=hunter2.pem",
        "ssl.truststore.type=JKS",
        "sasl.oauthbearer.token.endpoint.url=file:hunter2",
        "config.providers=file",
        "ssl.key.password=${env:hunter2}",
        "security.protocol=hunter2",
        "sasl.mechanism=OAUTHBEARER",
        "sasl.jaas.config=com.sun.security.auth.module.Krb5LoginModule required keyTab=hunter2;",
        "hunter2=",
    ] {
        let properties = valid.clone().into_iter().chain(overrides(added)).collect();
        let error = mirror::check_client(&properties).expect_err(added);
        assert!(added.starts_with(error.name()) || error.name() == "[hidden]", "{error}");
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
    for required in ["sasl.mechanism", "sasl.jaas.config"] {
        let mut properties = valid.clone();
        properties.remove(required);
        assert_eq!(mirror::check_client(&properties).unwrap_err().name(), required);
    }
}

#[test]
fn a_broker_knows_its_client_file_and_no_other_key_of_a_mirror() {
    let mut settings = Settings::new();
    settings.override_flag("milena.mirror.old.client.config=old.properties").unwrap();
    assert!(settings.warnings().is_empty() && settings.without_effect().is_none());
    let stored = overrides("milena.mirror.old.client.config=other|milena.mirror.old.paused=true");
    let dynamic = DynamicConfig { broker: stored.clone(), default: stored.clone() };
    let (config, ignored) = BrokerConfig::load(&settings).unwrap().with_dynamic(dynamic);
    assert!(ignored.is_empty() && effect::dynamic_without_effect(&config).is_empty());
    assert_eq!(config.effective(), config.statics());
    assert!(describe::broker_default(&config, Options::default()).is_empty());
    assert!(dynamic::check_replacement(&config, false, &stored).is_err());
    settings.override_flag("milena.mirror.old.paused=true").unwrap();
    assert_eq!(settings.warnings().len(), 1);
}

#[test]
fn a_topics_state_is_described_only_by_name() {
    let config = BrokerConfig::load(&Settings::new()).unwrap();
    let topic = overrides("milena.mirror=frozen|milena.mirror.halt.0=why");
    let named = topic.keys().map(String::as_str).collect();
    for (keys, expected) in [(None, ""), (Some(&BTreeSet::new()), ""), (Some(&named), "frozen")] {
        let entries = describe::topic(&config, &topic, Options { keys, ..Options::default() });
        let values = entries.into_iter().filter(|it| mirror::is_key(&it.name)).filter_map(|it| it.value);
        assert_eq!(String::from_iter(values), expected);
    }
}

#[test]
fn a_change_of_only_these_keys_is_recognized() {
    let old = overrides("a=1|milena.mirror=x");
    for (new, expected) in
        [("a=1", true), ("a=1|milena.mirror=y", true), ("a=2", false), ("a=1|milena.mirror=x", false)]
    {
        assert_eq!(mirror::is_only_change(Some(&old), Some(&overrides(new))), expected, "{new}");
    }
    assert!(mirror::is_only_change(None, Some(&overrides("milena.mirror=x"))));
}
