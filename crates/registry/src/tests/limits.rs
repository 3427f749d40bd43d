use milena_schema::limits::{MAX_REFERENCE_DEPTH, MAX_REFERENCES};
use serde_json::{Value, json};

use super::{Registry, parse_record, run};

fn reference(name: &str, version: usize) -> Value {
    json!({"name": format!("{name}{version}"), "subject": "s", "version": version})
}

/// A subject `s` with `count` versions.
fn load(count: usize, references: fn(usize) -> Vec<Value>) -> Registry {
    let mut registry = Registry::default();
    for version in 1..=count {
        let key = json!({"keytype": "SCHEMA", "subject": "s", "version": version, "magic": 1});
        let value = json!({"id": version, "schema": "\"int\"", "references": references(version)});
        registry.append(parse_record(&format!("{key} {value}"))).unwrap();
    }
    registry
}

#[test]
fn a_schema_or_config_must_fit_a_record() {
    for (bytes, outcome) in [(1_000_000, "{}"), (1_048_000, "!42209"), (1_100_000, "!42209"), (3_000_000, "!42209")] {
        let padding = "x".repeat(bytes);
        let body = json!({"schema": json!({"type": "int", "padding": padding}).to_string()});
        run(&format!("POST /subjects/s/versions {body} => {outcome}"));
    }
    run(&format!("GET /subjects?{} => !400 parameters", "a&".repeat(257)));
    run(&format!("PUT /config {} => !42209", json!({"compatibilityGroup": "x".repeat(1 << 20)})));
    run(&format!("POST /subjects/{}/versions {{$INT}} => !42208", "s".repeat(4097)));
    run(&format!("POST /subjects/s/versions {} => !400", "[".repeat(10_000)));
}

#[test]
fn a_chain_of_diamonds_resolves_up_to_the_depth_limit() {
    let mut registry = load(MAX_REFERENCE_DEPTH + 1, |version| match version {
        1 => Vec::new(),
        _ => vec![reference("left", version - 1), reference("right", version - 1)],
    });
    for (version, outcome) in [(MAX_REFERENCE_DEPTH, "{}"), (MAX_REFERENCE_DEPTH + 1, "!42201 levels")] {
        // The shortcut resolves the lower half first, which must still count.
        let references = json!([reference("left", 50), reference("left", version)]);
        registry.run(&format!(r#"POST /subjects/t/versions {{$INT,"references":{references}}} => {outcome}"#));
    }
}

#[test]
fn references_and_listed_schemas_are_limited_in_number() {
    let mut registry = load(MAX_REFERENCES + 1, |_| Vec::new());
    let references: Value = (1..=MAX_REFERENCES + 1).map(|version| reference("r", version)).collect();
    registry.run(&format!(r#"POST /subjects/t/versions {{$INT,"references":{references}}} => !42201 more than"#));
    assert_eq!(registry.send("GET /schemas?limit=-1").as_array().unwrap().len(), 1000);
    registry.run(r#"GET /schemas?offset=1000 => [{"id":1001}]"#);
}

#[test]
fn listed_schemas_are_limited_in_size() {
    let mut registry = Registry::default();
    let value = json!({"id": 1, "schema": "x".repeat(1_000_000)}).to_string();
    for version in 1..=34 {
        let key = json!({"keytype": "SCHEMA", "subject": "s", "version": version, "magic": 1});
        registry.append(parse_record(&format!("{key} {value}"))).unwrap();
    }
    registry.run("GET /schemas => !42209 limit=33");
}
