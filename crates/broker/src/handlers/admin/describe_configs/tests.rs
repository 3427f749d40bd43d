use milena_config::Settings;
use milena_metadata::Image;

use super::*;
use milena_replica::testing::image::{broker, image, topic, topic_config};
use milena_types::BrokerId;

fn resource(kind: i8, name: &'static str, keys: &[&'static str]) -> DescribeConfigsResource<'static> {
    DescribeConfigsResource {
        resource_type: kind,
        resource_name: name.into(),
        configuration_keys: (!keys.is_empty()).then(|| keys.iter().map(|&key| key.into()).collect()),
    }
}

/// For each resource its error, then its entries as `name=value@source`.
fn send(resources: Vec<DescribeConfigsResource<'static>>) -> Vec<String> {
    let image = image([broker(1, false)].into_iter().chain(topic("t", 1, &[&[1]])).chain([topic_config(
        "t",
        "retention.ms",
        "777",
    )]));
    let config = BrokerConfig::load(&Settings::new()).unwrap();
    let described = Described {
        image: &GuardedImage::all(&image),
        config: &config,
        node: BrokerId(1),
        enforcement: Enforcement::Same,
    };
    let request = DescribeConfigsRequest { resources, ..Default::default() };
    let response = response(&request, &described, ResponseBudget::of(usize::MAX)).unwrap();
    let listed = |result: &DescribeConfigsResult<'_>| {
        let entry = |entry: &DescribeConfigsResourceResult<'_>| {
            format!(" {}={}@{}", entry.name, entry.value.as_deref().unwrap_or("null"), entry.config_source)
        };
        format!("{}{}", result.error_code, result.configs.iter().map(entry).collect::<String>())
    };
    response.results.iter().map(listed).collect()
}

#[test]
fn a_topic_has_its_overrides_and_the_brokers_defaults() {
    let requested = vec![resource(2, "t", &["retention.ms", "segment.bytes", "nope"])];
    assert_eq!(send(requested), ["0 retention.ms=777@1 segment.bytes=1073741824@5"]);
}

#[test]
fn an_unknown_resource_has_no_configs() {
    let requested = vec![
        resource(2, "no", &[]),
        resource(2, "x y", &[]),
        resource(4, "7", &[]),
        resource(4, "abc", &[]),
        resource(8, "", &[]),
        resource(16, "", &[]),
        resource(32, "", &[]),
    ];
    assert_eq!(send(requested), ["3", "17", "42", "42", "42", "42", "42"]);
}

#[test]
fn an_unknown_type_rejects_the_whole_request() {
    assert_eq!(send(vec![resource(2, "t", &["retention.ms"]), resource(3, "x", &[])]), ["42", "42"]);
}

#[test]
fn groups_and_client_metrics_have_defaults_whatever_their_name() {
    let requested = vec![resource(16, "m", &["interval.ms"]), resource(32, "g", &["consumer.heartbeat.interval.ms"])];
    assert_eq!(send(requested), ["0 interval.ms=300000@5", "0 consumer.heartbeat.interval.ms=5000@5"]);
}

#[test]
fn a_broker_has_its_settings_and_loggers() {
    assert_eq!(send(vec![resource(4, "1", &["auto.create.topics.enable"])]), ["0 auto.create.topics.enable=true@5"]);
    assert_eq!(send(vec![resource(4, "", &[])]), ["0"]);
    assert!(send(vec![resource(8, "1", &["root"])])[0].starts_with("0 root="));
}

#[test]
fn every_version_can_encode_a_response() {
    let config = BrokerConfig::load(&Settings::new()).unwrap();
    let image = Image::default();
    let described = Described {
        image: &GuardedImage::all(&image),
        config: &config,
        node: BrokerId(1),
        enforcement: Enforcement::Same,
    };
    for version in API.spec.versions.clone() {
        let requested = vec![resource(4, "1", &[])];
        let request = DescribeConfigsRequest {
            resources: requested,
            include_synonyms: true,
            include_documentation: version >= 3,
        };
        let mut writer = milena_protocol::Writer::new();
        let response = response(&request, &described, ResponseBudget::of(usize::MAX)).unwrap();
        milena_protocol::Message::encode(&response, &mut writer, version).unwrap();
    }
}

#[test]
fn an_oversized_response_is_rejected_before_it_is_built() {
    let config = BrokerConfig::load(&Settings::new()).unwrap();
    let image = Image::default();
    let described = Described {
        image: &GuardedImage::all(&image),
        config: &config,
        node: BrokerId(1),
        enforcement: Enforcement::Same,
    };
    for (kind, name) in [(4, "1"), (16, "m"), (32, "g"), (2, "no")] {
        let resources = vec![resource(kind, name, &[]); 1000];
        let request = DescribeConfigsRequest { resources, include_synonyms: true, include_documentation: true };
        let described = response(&request, &described, ResponseBudget::of(1 << 20));
        assert!(matches!(described, Err(RequestError::TooLong { .. })), "{kind} {name}");
    }
}
