//! Finds the keys that the server's source code reads, and compares them with `data/effective.tsv`. That table decides which
//! keys the reference and the startup warning list as without effect.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use milena_config::definition::{self, Catalog, Definition};
use milena_config::effect::CLASS_KEYS;
use regex_lite::Regex;

/// The crates that act on settings. `config` itself also reads keys that it only validates.
const SERVER_CRATES: [&str; 13] = [
    "api",
    "audit",
    "broker",
    "controller",
    "coordinator",
    "log",
    "milena",
    "node",
    "peers",
    "registry",
    "remote",
    "replica",
    "telemetry",
];

/// The sources that read keys by name, and the kind of those keys.
const BY_NAME: [(&str, &str); 6] = [
    ("broker", "config/src/broker.rs"),
    ("broker", "config/src/broker/listeners.rs"),
    ("broker", "config/src/providers.rs"),
    ("broker", "security/src"),
    ("client_metrics", "telemetry/src/subscriptions.rs"),
    ("topic", "controller/src/partitions/change.rs"),
];

/// A row of the typed getters, topic fields or group keys.
struct Getter {
    kind: &'static str,
    identifier: String,
    rust_type: String,
    key: &'static Definition,
    is_in_seconds: bool,
}

impl Getter {
    fn is_used_in(&self, code: &str) -> bool {
        code.match_indices(&self.identifier).any(|(at, found)| {
            let before = &code[..at];
            let after = &code[at + found.len()..];
            let is_use = match self.kind {
                "broker" => before.ends_with("BrokerConfig::") || (before.ends_with('.') && after.starts_with("()")),
                "topic" => (before.ends_with('.') && !after.starts_with('(')) || before.ends_with(".effective_"),
                _ => true,
            };
            is_use && !after.starts_with(|next: char| next.is_alphanumeric() || next == '_')
        })
    }
}

fn catalog(kind: &str) -> &'static Catalog {
    match kind {
        "broker" => definition::broker(),
        "topic" => definition::topic(),
        "group" => definition::group(),
        _ => definition::client_metrics(),
    }
}

fn in_crates(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

/// The Rust code of a file or a directory, without tests and comments.
fn code(path: &Path) -> String {
    let stem = path.file_stem().unwrap().to_str().unwrap();
    if stem.ends_with("tests") || stem == "testing" {
        return String::new();
    }
    if path.extension().is_none_or(|extension| extension != "rs") && path.is_file() {
        return String::new();
    }
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| code(&entry.unwrap().path())).collect();
    }
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let lines = text.split_inclusive('\n').take_while(|line| !line.contains("mod tests {"));
    lines.filter(|line| !line.trim_start().starts_with("//")).collect()
}

fn server_code() -> String {
    SERVER_CRATES.map(|name| code(&in_crates(name).join("src"))).concat()
}

fn getters() -> Vec<Getter> {
    let row = Regex::new(r#"(?m)^    (\w+): (\S+) = "(.+)"( \* 1000)?;$"#).unwrap();
    let mut getters = Vec::new();
    for (kind, file) in [("broker", "broker/getters.rs"), ("topic", "topic.rs"), ("group", "group_key.rs")] {
        let table = code(&in_crates("config/src").join(file));
        assert!(row.is_match(&table), "{file}");
        getters.extend(row.captures_iter(&table).map(|cells| Getter {
            kind,
            identifier: cells[1].to_owned(),
            rust_type: cells[2].to_owned(),
            key: catalog(kind).get(&cells[3]).unwrap_or_else(|| panic!("no {kind} key {}", &cells[3])),
            is_in_seconds: cells.get(4).is_some(),
        }));
    }
    getters
}

/// The kind and name of each key that is read.
fn keys_read() -> BTreeSet<(&'static str, &'static str)> {
    let server = server_code();
    let used = getters().into_iter().filter(|getter| getter.is_used_in(&server));
    let mut keys: BTreeSet<_> = used.map(|getter| (getter.kind, getter.key.name)).collect();
    // These share one field, which has no row.
    keys.extend([("topic", "internal.segment.bytes"), ("topic", "segment.bytes")]);
    for (kind, path) in BY_NAME {
        keys.extend(code(&in_crates(path)).split('"').filter_map(|text| Some((kind, catalog(kind).get(text)?.name))));
    }
    for (kind, name) in keys.clone() {
        let Definition { broker_key, broker_bounds: (min, max), .. } = *catalog(kind).get(name).unwrap();
        keys.extend([broker_key, min, max].into_iter().flatten().map(|name| ("broker", name)));
    }
    keys
}

#[test]
fn every_getter_has_the_type_and_unit_of_its_key() {
    for Getter { identifier, rust_type, key, is_in_seconds, .. } in getters() {
        let suitable: &[&str] = match key.kind.name() {
            "BOOLEAN" => &["bool"],
            "SHORT" => &["i16"],
            "INT" => &["i32", "Option<i32>", "i64", "BrokerId", "Duration"],
            "LONG" => &["i64", "Duration", "Option<Duration>"],
            "DOUBLE" => &["f64"],
            "LIST" => &["&[String]", "String", "CleanupPolicy", "ThrottledReplicas"],
            _ => &["Option<&str>", "String", "CompressionType", "SubjectStrategy", "TimestampType"],
        };
        assert!(suitable.contains(&&*rust_type), "{identifier} has the type {}", key.kind.name());
        let may_be_null = key.default_text().is_none() && !key.required;
        assert!(
            !may_be_null || rust_type.starts_with("Option") || rust_type == "&[String]",
            "{identifier} would read null as a value"
        );
        if rust_type.contains("Duration") {
            assert!(key.name.ends_with(if is_in_seconds { ".seconds" } else { ".ms" }), "{identifier}");
        }
    }
}

#[test]
fn every_getter_is_used() {
    let code = server_code() + &code(&in_crates("config/src/topic.rs"));
    let unused: Vec<_> = getters().into_iter().filter(|it| !it.is_used_in(&code)).map(|it| it.identifier).collect();
    assert_eq!(unused, [""; 0]);
}

#[test]
fn the_effective_keys_are_those_that_the_code_reads() {
    let mut keys = keys_read();
    for name in CLASS_KEYS {
        assert!(keys.remove(&("broker", name)), "nothing checks {name}");
    }
    let rows = [("kind", "name")].into_iter().chain(keys);
    let fresh: String = rows.map(|(kind, name)| format!("{kind}\t{name}\n")).collect();
    milena_testkit::generated::assert_current("crates/config/data/effective.tsv", &fresh);
}
