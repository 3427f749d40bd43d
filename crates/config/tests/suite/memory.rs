//! The defaults under a memory limit.

use std::collections::BTreeSet;
use std::path::Path;

use milena_config::broker::{DynamicConfig, MemoryBudget};
use milena_config::describe::{self, Options, Source};
use milena_config::settings::MemoryLimit;
use milena_config::{BrokerConfig, Settings, dynamic};

const MIB: i64 = 1 << 20;
const CLEANER: &str = "log.cleaner.dedupe.buffer.size";
const STORE: &str = "milena.remote.storage.url=file:///store\n";

fn load(limit_mib: Option<u64>, nodes: u16, text: &str) -> BrokerConfig {
    let node = "process.roles=broker\nnode.id=1\ncontroller.listener.names=C\ncontroller.quorum.voters=2@c:9093\n";
    let mut settings = Settings::new();
    settings.file(Path::new("server.properties"), &format!("{node}{text}")).unwrap();
    settings.set_memory_limit(limit_mib.map(|mib| MemoryLimit { bytes: mib << 20, nodes }));
    BrokerConfig::load(&settings).unwrap()
}

fn limited(mib: u64, text: &str) -> BrokerConfig {
    load(Some(mib), 1, text)
}

/// The MiB of the requests, the cleaner, the cache and the relay, and the number of copies.
fn sizes(config: &BrokerConfig) -> [i64; 5] {
    [
        config.queued_max_request_bytes().div_euclid(MIB),
        config.log_cleaner_dedupe_buffer_size() / MIB,
        config.milena_remote_cache_bytes() / MIB,
        i64::from(config.milena_relay_buffer_bytes()) / MIB,
        config.remote_log_manager_copier_thread_pool_size().into(),
    ]
}

fn warning(config: &BrokerConfig) -> Option<String> {
    config.memory_budget().unwrap().warning()
}

fn with_dynamic(config: &BrokerConfig, key: &str, value: &str) -> BrokerConfig {
    let default = [(key.to_owned(), value.to_owned())].into();
    let (config, errors) = config.with_dynamic(DynamicConfig { default, ..DynamicConfig::default() });
    assert_eq!(errors, []);
    config
}

#[test]
fn a_limit_only_lowers_the_defaults() {
    for (limit, expected) in [
        (Some(0), [4, 4, 4, 16, 1]),
        (Some(128), [8, 4, 5, 16, 1]),
        (Some(512), [32, 15, 21, 21, 1]),
        (Some(1024), [65, 30, 43, 43, 2]),
        (Some(8192), [-1, 128, 128, 64, 10]),
        (Some(1 << 41), [-1, 128, 128, 64, 10]),
        (None, [-1, 128, 128, 64, 10]),
    ] {
        assert_eq!(sizes(&load(limit, 1, STORE)), expected, "{limit:?}");
    }
    assert_eq!(sizes(&load(Some(384), 3, STORE)), sizes(&limited(128, STORE)));
    assert!(load(None, 1, STORE).memory_budget().is_none());
}

#[test]
fn the_defaults_fit_every_limit_from_128_mib_and_with_a_store_from_256() {
    for mib in (128..1024).step_by(8).chain([2048, 8192]) {
        assert_eq!(warning(&limited(mib, "")), None, "{mib}");
        assert_eq!(warning(&limited(mib.max(256), STORE)), None, "{mib}");
    }
    assert!(warning(&limited(128, STORE)).unwrap().contains("with its smallest buffers"));
}

#[test]
fn the_budget_is_one_line_with_the_buffers_in_use() {
    assert_eq!(
        limited(128, "").memory_budget().unwrap().to_string(),
        "the memory limit is 128 MiB, of which buffers take up to 85 MiB: queued.max.request.bytes=11 MiB, \
         log.cleaner.dedupe.buffer.size=5 MiB, others=65 MiB; a request may have 16 MiB"
    );
}

#[test]
fn a_static_setting_wins_and_a_large_one_leaves_less_to_the_others() {
    let config = limited(256, &format!("{CLEANER}={}", 32 * MIB));
    assert_eq!(sizes(&config), [22, 32, 14, 16, 1]);
    assert_eq!(warning(&config), None);
    let config = limited(1024, &format!("{STORE}milena.remote.cache.bytes={}", 512 * MIB));
    assert_eq!(sizes(&config), [27, 13, 512, 18, 1]);
    assert!(config.memory_scale() < limited(1024, STORE).memory_scale());

    for (key, value) in [
        (CLEANER, 128 * MIB),
        (CLEANER, i64::MAX),
        ("queued.max.request.bytes", -1),
        ("milena.remote.cache.bytes", 128 * MIB),
        ("milena.relay.buffer.bytes", 64 * MIB),
        ("socket.request.max.bytes", 100 * MIB),
    ] {
        let store = if key.starts_with("milena") { STORE } else { "" };
        let warning = warning(&limited(128, &format!("{store}{key}={value}"))).unwrap();
        assert!(warning.contains("128 MiB is too low") && warning.contains(key), "{warning}");
    }
}

#[test]
fn only_a_request_memory_that_is_set_must_hold_the_largest_request() {
    assert_eq!(limited(128, "").socket_request_max_bytes(), 100 << 20);

    let mut settings = Settings::new();
    settings.set_memory_limit(Some(MemoryLimit { bytes: 128 << 20, nodes: 1 }));
    settings.environment([("KAFKA_QUEUED_MAX_REQUEST_BYTES".to_owned(), "17825792".to_owned())]);
    assert!(BrokerConfig::load(&settings).is_err());
}

#[test]
fn a_request_that_cannot_fit_is_read_only_if_the_setting_asks_for_it() {
    let largest = |mib, text| limited(mib, text).memory_budget().unwrap().largest_request() >> 20;
    assert_eq!([0, 128, 800, 4096].map(|mib| largest(mib, "")), [8, 16, 100, 100]);
    assert_eq!(largest(128, "socket.request.max.bytes=62914560"), 60);
}

#[test]
fn a_lowered_number_of_copies_refuses_no_change() {
    let default = [("remote.log.manager.copier.thread.pool.size".to_owned(), "10".to_owned())].into();
    let changed = dynamic::check_replacement(&limited(128, STORE), false, &default).unwrap();
    assert_eq!(sizes(&changed)[4], 10);
}

#[test]
fn a_dynamic_setting_wins_until_it_is_deleted_and_changes_no_other_buffer() {
    let config = with_dynamic(&limited(128, STORE), CLEANER, "134217728");
    assert_eq!(sizes(&config), [8, 128, 5, 16, 1]);
    assert!(warning(&config).unwrap().contains(CLEANER));

    let (config, _) = config.with_dynamic(DynamicConfig::default());
    assert_eq!(sizes(&config), [8, 4, 5, 16, 1]);
}

#[test]
fn the_cleaner_has_enough_for_each_of_its_threads() {
    assert_eq!(sizes(&limited(128, "log.cleaner.threads=16"))[1], 64);
    assert_eq!(sizes(&limited(128, "log.cleaner.threads=100"))[1], 128);
    assert_eq!(sizes(&with_dynamic(&limited(128, ""), "log.cleaner.threads", "16"))[1], 64);
}

#[test]
fn describe_configs_has_the_lowered_default_and_by_name_the_budget() {
    let config = limited(128, "");
    let all = describe::broker(&config, Options { synonyms: true, ..Options::default() });
    let cleaner = all.iter().find(|entry| entry.name == CLEANER).unwrap();
    assert_eq!(cleaner.value.as_deref(), Some("5242880"));
    assert_eq!(cleaner.source, Source::Default);
    assert_eq!(cleaner.synonyms[0].value, cleaner.value);
    assert!(all.iter().all(|entry| entry.name != MemoryBudget::KEY));

    let keys = BTreeSet::from([MemoryBudget::KEY, MemoryBudget::WARNING_KEY]);
    let named =
        |config: &BrokerConfig| describe::broker(config, Options { keys: Some(&keys), ..Options::default() }).len();
    assert_eq!([&load(None, 1, ""), &config, &limited(8, "")].map(named), [0, 1, 2]);
}
