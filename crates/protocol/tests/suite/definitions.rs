//! The generator takes a definition as Apache Kafka ships it.

#[path = "../../codegen/definition.rs"]
mod definition;

use serde_json::json;

#[test]
fn a_definition_with_comments_and_short_forms_gets_the_normal_form() {
    let shipped = r#"// A license.
    {
      "type": "data", "name": "Example", "validVersions": "2-4", "flexibleVersions": "0+",
      // Versions 0 and 1 are gone.
      "fields": [
        { "name": "gone", "type": "int8", "versions": "0-1" },
        { "name": "limit", "type": "int32", "versions": "0-3", "default": "0x10", "about": "See http://a." },
        { "name": "Lag", "type": "int64", "taggedVersions": "3+", "tag": 0, "default": -1, "ignorable": false },
        { "name": "Owners", "type": "[]Owner", "versions": "3+", "nullableVersions": "0+" }
      ],
      "commonStructs": [
        { "name": "Owner", "versions": "0+", "fields": [
          { "name": "IsActive", "type": "bool", "versions": "0+", "default": false }
        ]}
      ]
    }"#;

    let expected = json!({
        "type": "data", "name": "Example", "validVersions": "2-4", "flexibleVersions": "2+",
        "fields": [
            { "name": "Limit", "type": "int32", "versions": "2-3", "default": "16" },
            { "name": "Lag", "type": "int64", "versions": "3+", "taggedVersions": "3+", "tag": 0, "default": "-1" },
            { "name": "Owners", "type": "[]Owner", "versions": "3+", "nullableVersions": "3+", "fields": [
                { "name": "IsActive", "type": "bool", "versions": "2+" },
            ]},
        ],
    });
    assert_eq!(definition::parse(shipped).unwrap(), Some(expected));
}

#[test]
fn a_message_without_versions_is_left_out() {
    assert_eq!(definition::parse(r#"{ "name": "Removed", "validVersions": "none" }"#).unwrap(), None);
}

#[test]
fn the_stored_definitions_are_in_the_normal_form_and_stay_as_they_are() {
    let mut count = 0;
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/schema")).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        assert_eq!(definition::parse(&text).unwrap(), serde_json::from_str(&text).ok());
        count += 1;
    }
    assert_eq!(count, milena_protocol::catalog::ENTRIES.len());
}
