use milena_schema::{Codec, Format};
use serde_json::{Value, json};

use crate::files::{assert_fails, compile};

fn codec(schema: Value) -> Codec {
    Codec::new(Format::Json, &schema.to_string(), Vec::new()).unwrap()
}

#[test]
fn each_keyword_accepts_and_rejects_values() {
    let cases = Vec::from_iter(include_str!("../data/json_records.txt").lines().skip(1));
    assert!(cases.len() > 30);
    for case in cases {
        let [draft, keywords, valid, invalid, cause] = Vec::from_iter(case.split(" | "))[..] else { panic!("{case}") };
        let schema = format!(r#"{{"$schema": "https://json-schema.org/{draft}/schema#", {keywords}}}"#);
        let codec = compile("a.json", schema).expect(case);
        assert_eq!(codec.encode_text(valid).expect(case).with_prefix(), valid.as_bytes());
        let error = codec.encode_text(invalid).err().expect(case).to_string();
        assert!(error.contains(cause), "{case}: {error}");
    }
}

#[test]
fn a_reference_is_found_by_its_name_its_id_or_the_end_of_its_url() {
    for (name, reference) in [("../a b", "../a b"), ("other", "urn:a"), ("a.json", "https://shop.test/v1/a.json")] {
        let schema = json!({ "$id": "urn:root", "items": { "$ref": format!("{reference}#/x") } }).to_string();
        let referenced = json!({ "$id": "urn:a", "x": { "$ref": "#/y" }, "y": { "type": "null" } }).to_string();
        let codec = Codec::new(Format::Json, &schema, vec![(name.to_owned(), referenced)]).unwrap();
        assert_fails(codec.encode(&json!([1])), "expected null");
    }
}

#[test]
fn endless_and_exponential_checks_are_errors_even_under_not() {
    let next = |level: usize| json!({ "$ref": format!("#/levels/{level}") });
    let levels: Value = (1..60).map(|it| json!({ "anyOf": [next(it), next(it)] })).chain([json!(false)]).collect();
    let again = json!({ "$ref": "#" });
    for schema in [
        json!({ "not": next(0), "levels": levels }),
        json!({ "not": again }),
        json!({ "allOf": [again] }),
        json!({ "dependencies": { "a": again } }),
    ] {
        assert_fails(codec(schema).encode(&json!({ "a": 1 })), "simplify the schema");
    }
    let backtracking = codec(json!({ "not": { "pattern": r"^(a|aa)+\1b$" } }));
    assert_fails(backtracking.encode(&format!("{}b!", "a".repeat(80)).into()), "backtracking");
    assert_fails(codec(json!({ "pattern": "(?=.*b)" })).encode(&"a".repeat(1 << 20).into()), "too complex");
    let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
    assert!(codec(json!({ "items": again })).encode_text(&deep).is_ok());
}

#[test]
fn the_parts_of_a_pattern_share_its_size_limit() {
    let parts = |count| codec(json!({ "pattern": "(?!a{20000})".repeat(count) })).encode(&json!(""));
    assert!(parts(1).is_ok());
    assert_fails(parts(1000), "compiling");
}
