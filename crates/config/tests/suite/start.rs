//! Compares the validation of static settings with Apache Kafka 4.4.0's at startup.

use std::path::Path;

use milena_config::{BrokerConfig, Settings};

/// A combined node; a case removes (`-name`) or sets (`name=value`) keys of it.
const BASE: [&str; 5] = [
    "process.roles=broker,controller",
    "node.id=1",
    "listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
    "controller.listener.names=CONTROLLER",
    "controller.quorum.bootstrap.servers=localhost:9093",
];

fn outcome(case: &str) -> String {
    let removed = |line: &str| case.split('|').any(|c| c.strip_prefix('-') == line.split('=').next());
    let base = BASE.iter().copied().filter(|line| !removed(line));
    let lines: Vec<&str> = base.chain(case.split('|').filter(|c| !c.starts_with('-') && c.contains('='))).collect();
    let mut settings = Settings::new();
    settings.file(Path::new("server.properties"), &lines.join("\n")).unwrap();
    match BrokerConfig::load(&settings) {
        Ok(_) => "ok".to_owned(),
        Err(errors) => errors[0].error.to_string(),
    }
}

#[test]
fn settings_are_accepted_and_rejected_as_kafka_does_it() {
    let mut wrong = Vec::new();
    for line in include_str!("../data/start.tsv").lines() {
        let (case, expected) = line.split_once('\t').unwrap();
        let got = outcome(case);
        if got != expected {
            wrong.push(format!("{case}\n  expected {expected}\n  got      {got}"));
        }
    }
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
}

const ENV_PROVIDER: &str =
    "config.providers=env\nconfig.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n";
/// A reference to a variable that cargo sets, and its value.
const REFERENCE: (&str, &str) = ("${env:CARGO_PKG_NAME}", "milena-config");

fn settings(lines: &str) -> Settings {
    let mut settings = Settings::new();
    settings.file(Path::new("f"), &format!("{}\n{lines}", BASE.join("\n"))).unwrap();
    settings
}

fn warnings(mut settings: Settings) -> Vec<String> {
    settings.resolve().unwrap();
    settings.warnings().into_iter().chain(settings.without_effect()).map(|warning| warning.message).collect()
}

#[test]
fn references_are_resolved_in_files_variables_and_flags() {
    let (reference, value) = REFERENCE;
    let mut settings = settings(&format!("{ENV_PROVIDER}broker.rack={reference}"));
    settings.environment([("KAFKA_LOG_DIRS".to_owned(), format!("/{reference}"))]);
    settings.listen_flag(&format!("{reference}:1")).unwrap();
    let config = BrokerConfig::load(&settings).unwrap();
    assert_eq!((config.broker_rack(), &config.log_dirs()[0][1..]), (Some(value), value));
    assert_eq!(config.advertised_listeners()[0].host, value);
    assert_eq!(warnings(settings), [""; 0]);
}

#[test]
fn an_unresolved_reference_is_a_warning_and_an_invalid_value_is_not_quoted() {
    let unresolved = warnings(settings(&format!("{ENV_PROVIDER}broker.rack=${{env:NO_SUCH_NAME}}")));
    assert!(matches!(&unresolved[..], [only] if only.starts_with("broker.rack has a ")), "{unresolved:?}");
    let errors = BrokerConfig::load(&settings(&format!("{ENV_PROVIDER}num.partitions={}", REFERENCE.0))).unwrap_err();
    assert_eq!(
        errors[0].to_string(),
        "Invalid value ${env:CARGO_PKG_NAME} for configuration num.partitions: Not a number of type INT (f, line 8)"
    );
}

#[test]
fn a_provider_that_is_not_available_is_a_warning_until_a_value_refers_to_it() {
    let declared = "config.providers=v\nconfig.providers.v.class=com.example.Vault";
    let unused = warnings(settings(declared));
    assert!(matches!(&unused[..], [only] if only.contains("com.example.Vault")), "{unused:?}");
    let errors = BrokerConfig::load(&settings(&format!("{declared}\nbroker.rack=${{v:rack}}"))).unwrap_err();
    assert_eq!(errors[0].error.name(), "broker.rack");
}

#[test]
fn variables_of_the_image_are_read_as_lines_of_a_properties_file() {
    let read = |value: &str| {
        let mut settings = Settings::new();
        settings.image_environment([("KAFKA_BROKER_RACK".to_owned(), value.to_owned())]);
        let all: Vec<_> = settings.iter().map(|(_, setting)| setting.value.clone()).collect();
        (all.join("|"), settings.warnings().len())
    };
    let cases = [
        (r"a\:b\\c\u00e9", r"a:b\cé", 0),
        (" a\r\n", "a", 0),
        ("a,\\\n  b\n# comment", "a,b", 0),
        ("=a", "=a", 0),
        ("a\nnum.partitions=3", "a|3", 0),
        ("a\nsecret", "a", 1),
        // Kafka rejects or truncates these.
        ("a,\n b\n", "a,\n b\n", 0),
        ("\na", "\na", 0),
        (r"C:\users", r"C:\users", 0),
    ];
    for (value, expected, warnings) in cases {
        assert_eq!(read(value), (expected.to_owned(), warnings), "{value:?}");
    }
}

#[test]
fn a_log_directory_under_kafkas_reading_of_its_name_is_found() {
    let root = tempfile::tempdir().unwrap();
    let [meant, misread] = ["données", "donnÃ©es"].map(|name| root.path().join(name).to_str().unwrap().to_owned());
    let lines = format!("log.dirs=/other, {meant}\nmetadata.log.dir={meant}\ncordoned.log.dirs={meant}\nbroker.rack=é");
    let used = || {
        let config = BrokerConfig::load(&settings(&lines)).unwrap();
        assert_eq!((config.metadata_log_dir(), config.broker_rack()), (&*config.log_dirs()[1], Some("é")));
        config.log_dirs()[1].clone()
    };
    assert_eq!(used(), meant);
    std::fs::create_dir(&misread).unwrap();
    assert_eq!(used(), misread);
    assert!(warnings(settings(&lines))[0].ends_with(&format!("using {misread}")));
    std::fs::create_dir(&meant).unwrap();
    assert_eq!(used(), meant);
    for formatted in [&misread, &meant] {
        std::fs::write(Path::new(formatted).join("meta.properties"), "").unwrap();
        assert_eq!(used(), *formatted);
    }
}

#[test]
fn a_listener_setting_takes_effect_or_is_reported() {
    for key in ["plaintext.max.connections", "plaintext.max.connection.creation.rate"] {
        assert_eq!(warnings(settings(&format!("listener.name.{key}=3"))), [""; 0]);
    }
    let ignored = ["other.max.connections", "PLAINTEXT.max.connections", "controller.max.connections"];
    for key in ignored.into_iter().chain(["plaintext.num.network.threads", "plaintext.connections.max.idle.ms"]) {
        let name = format!("listener.name.{key}");
        assert_eq!(warnings(settings(&format!("{name}=3"))), [format!("without effect: {name}")]);
    }
}

#[test]
fn the_controller_advertises_the_address_that_kafka_does() {
    let advertised = |host: &str, more: &str| {
        let lines = format!("listeners=PLAINTEXT://h:1,CONTROLLER://{host}:2\n{more}");
        let config = BrokerConfig::load(&settings(&lines)).unwrap();
        let listener = &config.advertised_controller_listeners()[0];
        format!("{}:{}", listener.host, listener.port)
    };
    assert_eq!(advertised("l", "advertised.listeners=PLAINTEXT://h:1,CONTROLLER://a:3"), "a:3");
    assert_eq!(advertised("l", "controller.quorum.voters=1@v:4"), "l:2");
    assert_eq!(advertised("0.0.0.0", "controller.quorum.voters=1@v:4"), "v:4");
    assert_eq!(advertised("", "controller.quorum.voters=1@v:4"), "v:4");
    assert_eq!(advertised("0.0.0.0", ""), ":2");
    assert_eq!(advertised("[::]", ""), ":::2");
}

#[test]
fn a_prefixed_value_is_validated_only_for_a_listener_that_exists() {
    assert!(BrokerConfig::load(&settings("listener.name.ssl.ssl.client.auth=")).is_ok());
    let errors = BrokerConfig::load(&settings("listener.name.plaintext.max.connections=x")).unwrap_err();
    assert_eq!(
        errors[0].to_string(),
        "Invalid value x for configuration listener.name.plaintext.max.connections: Not a number of type INT (f, line 6)"
    );
}

#[test]
fn a_log_dir_that_log_dirs_hides_is_reported() {
    assert_eq!(warnings(settings("log.dir=/a")), [""; 0]);
    assert_eq!(warnings(settings("log.dir=/a\nlog.dirs=/b")), ["without effect: log.dir"]);
    let mut without_file = Settings::new();
    without_file.override_flag("log.dir=/a").unwrap();
    assert_eq!(warnings(without_file), ["without effect: log.dir"]);
}

#[test]
fn an_assignor_may_be_named_by_its_class() {
    let settings = settings("group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor,a.B");
    assert_eq!(BrokerConfig::load(&settings).unwrap().consumer_assignors(), ["range", "a.B"]);
    assert_eq!(warnings(settings), ["group.consumer.assignors: a.B is not available; using uniform instead"]);
}

#[test]
fn times_have_their_keys_unit_and_are_never_negative() {
    let lines = "quota.window.size.seconds=2\nrequest.timeout.ms=-1\nconnections.max.idle.ms=-1";
    let config = BrokerConfig::load(&settings(lines)).unwrap();
    assert_eq!(config.broker_session_timeout().as_millis(), 9000);
    assert_eq!(config.quota_window_size().as_millis(), 2000);
    assert!(config.request_timeout().is_zero());
    assert_eq!(config.connections_max_idle(), None);
}

#[test]
fn a_key_that_prevents_startup_is_not_reported_as_without_effect() {
    assert_eq!(warnings(settings(&format!("{ENV_PROVIDER}create.topic.policy.class.name=a.B"))), [""; 0]);
}

#[test]
fn a_url_turns_tiered_storage_on_unless_its_source_turns_it_off() {
    let accepts_tiered_topic = |settings: &Settings| {
        let tiered = [("remote.storage.enable".to_owned(), "true".to_owned())].into();
        milena_config::topic::validate(&BrokerConfig::load(settings).unwrap(), &tiered, &[].into()).is_ok()
    };
    assert!(accepts_tiered_topic(&settings("milena.remote.storage.url=file:///a")));
    assert!(!accepts_tiered_topic(&settings("milena.remote.storage.url=")));
    let mut off = settings("milena.remote.storage.url=file:///a\nremote.log.storage.system.enable=false");
    assert!(!accepts_tiered_topic(&off));
    assert_eq!(warnings(off.clone()), ["without effect: milena.remote.storage.url"]);
    off.override_flag("milena.remote.storage.url=file:///b").unwrap();
    assert!(accepts_tiered_topic(&off));
}

#[test]
fn the_settings_of_remote_storage_plugins_are_known_and_hidden() {
    let lines = "remote.log.storage.manager.impl.prefix=store.\nstore.sas=hunter2\nrlmm.config.a=hunter2";
    let mut on = settings(&format!("{lines}\nremote.log.storage.system.enable=true"));
    on.override_flag("store.b=hunter2").unwrap();
    assert_eq!(on.get("store.b").unwrap().origin.to_string(), "--override store.b=[hidden]");
    let options = milena_config::describe::Options { synonyms: true, ..Default::default() };
    let described = format!("{:?}", milena_config::describe::broker(&BrokerConfig::load(&on).unwrap(), options));
    assert!(described.contains("store.sas") && !described.contains("hunter2"));
    assert_eq!(warnings(on), [""; 0]);
    assert_eq!(warnings(settings("rsm.config.dir=/a")), ["without effect: rsm.config.dir"]);
}
