use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::ConfigRecord;
use milena_replica::testing::image::image;

use super::*;

/// Edits as `(key, operation, value)`.
type Edits<'e> = &'e [(&'e str, i8, Option<&'e str>)];

const INCREMENTAL: bool = false;
const LEGACY: bool = true;

fn alteration<'r>(replaces: bool, kind: i8, name: &'r str, edits: Edits<'r>) -> Alteration<'r> {
    let edit = |&(name, code, value): &(&'r str, i8, Option<&'r str>)| RawEdit {
        name,
        operation: Operation::from_code(code).ok_or(code),
        value,
    };
    Alteration { kind, name, replaces, edits: edits.iter().map(edit).collect() }
}

/// The outcomes on broker 1, which has `background.threads` stored.
fn outcomes(alterations: &[Alteration<'_>]) -> Vec<Option<(i16, String)>> {
    let (name, value) = ("background.threads".into(), Some("12".into()));
    let stored = ConfigRecord { resource_type: 4, resource_name: "1".into(), name, value };
    let outcomes = check_all(
        alterations,
        &Caller::UNRESTRICTED,
        &GuardedMetadata::new(MetadataCache::for_test(image([stored.into()]), &[])),
        &GuardedEnv::new(milena_runtime::Env::real()),
        None,
        true,
    );
    let text = |error: ApiError| (error.code.0, error.message.unwrap_or_default().into_owned());
    outcomes.into_iter().map(|outcome| outcome.map(text)).collect()
}

fn outcome(replaces: bool, kind: i8, name: &str, edits: Edits<'_>) -> Option<(i16, String)> {
    outcomes(&[alteration(replaces, kind, name, edits)]).remove(0)
}

#[test]
fn values_are_rejected_with_kafkas_messages() {
    let cases: &[(i8, &str, Edits<'_>, &str)] = &[
        (0, "x", &[("retention.ms", 0, Some("1"))], "Unknown resource type 0"),
        (2, "t", &[("a", 0, None), ("b", 0, None)], "Null value not supported for : a, b"),
        (2, "t", &[("a", 0, Some("1")), ("a", 0, Some("2"))], "Error due to duplicate config keys"),
        (4, "abc", &[], "Node id must be an integer, but it is: abc"),
        (4, "77", &[], "Unexpected broker id, expected 1, but received 77"),
        (4, "-1", &[], "Unexpected broker id, expected 1, but received -1"),
        (4, "1", &[("num.partitions", 0, Some("2"))], "Cannot update these configs dynamically: [num.partitions]"),
        (
            4,
            "1",
            &[("log.cleaner.threads", 0, Some("x"))],
            "Invalid value x for configuration log.cleaner.threads: Not a number of type INT",
        ),
        (
            4,
            "",
            &[("listeners", 0, Some("PLAINTEXT://:1"))],
            "Cannot update these configs at default cluster level, broker id must be specified: [listeners]",
        ),
    ];
    for &(kind, name, edits, message) in cases {
        for api in [INCREMENTAL, LEGACY] {
            assert_eq!(outcome(api, kind, name, edits), Some((42, message.to_owned())), "{kind} {name} {edits:?}");
        }
    }
}

#[test]
fn operations_are_checked_with_kafkas_messages_and_loggers_are_not_forwarded() {
    let cases: &[(i8, &str, Edits<'_>, i16, &str)] = &[
        (4, "1", &[("log.cleaner.threads", 4, Some("1"))], 42, "Unknown operations type 4"),
        (4, "1", &[("no.such", 2, Some("1"))], 40, "Unknown config name: no.such"),
        (8, "2", &[("root", 0, Some("INFO"))], 42, "Unexpected node id. Expected 1, but received 2"),
        (8, "1", &[("nolog", 0, Some("INFO"))], 40, "Logger nolog does not exist!"),
        (8, "1", &[("root", 0, Some("INFO"))], 0, ""),
    ];
    for &(kind, name, edits, code, message) in cases {
        assert_eq!(outcome(INCREMENTAL, kind, name, edits), Some((code, message.to_owned())), "{kind} {edits:?}");
    }
    assert_eq!(outcome(LEGACY, 8, "1", &[]), Some((42, "Unknown resource type 8".to_owned())));
}

#[test]
fn a_resource_that_occurs_twice_is_rejected_both_times() {
    let twice = Some((42, "Each resource must appear at most once.".to_owned()));
    let alterations = ["t", "other", "t"].map(|name| alteration(INCREMENTAL, 2, name, &[]));
    assert_eq!(outcomes(&alterations), [twice.clone(), None, twice]);
}

#[test]
fn the_length_of_a_value_is_checked_before_its_references_are_resolved() {
    let long = "${f:/no/such/file:key}".repeat(2_000);
    let set = [
        ("config.providers", 0, Some("f")),
        ("config.providers.f.class", 0, Some("org.apache.kafka.common.config.provider.FileConfigProvider")),
        ("log.retention.ms", 0, Some(&*long)),
    ];
    for api in [INCREMENTAL, LEGACY] {
        let (code, message) = outcome(api, 4, "", &set).unwrap();
        assert!(code == 40 && message.contains("exceeds the maximum value size"), "{code}: {message}");
    }
}

#[test]
fn a_broker_change_that_only_kafka_would_act_on_is_rejected() {
    let ignored = [
        ("num.network.threads", 0, Some("4")),
        ("listener.name.plaintext.num.network.threads", 0, Some("4")),
        ("metric.reporters", 0, Some("com.example.Reporter")),
    ];
    let message = "Cannot update these configs dynamically, because the change would have no effect: \
                   [listener.name.plaintext.num.network.threads, metric.reporters, num.network.threads]";
    assert_eq!(outcome(INCREMENTAL, 4, "1", &ignored), Some((42, message.to_owned())));
    let harmless = [
        ("background.threads", 0, Some("12")),
        ("num.network.threads", 0, Some("3")),
        ("leader.replication.throttled.rate", 0, Some("1000")),
        ("listener.name.plaintext.max.connections", 0, Some("5")),
    ];
    assert_eq!(outcome(LEGACY, 4, "1", &harmless), None);
    assert_eq!(outcome(INCREMENTAL, 4, "1", &[("background.threads", 1, None)]), None);
}
