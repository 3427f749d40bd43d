use serde_json::json;

use super::run;
use crate::Request;

#[test]
fn an_empty_registry_serves_reads_and_writes_nothing() {
    let registry = run(r#"
        GET / => {}
        HEAD /subjects
        GET /subjects/?unknown=1 => []
        GET /schemas => []
        GET /schemas/types => ["AVRO","JSON","PROTOBUF"]
        GET /contexts => ["."]
        GET /config => {"compatibilityLevel":"BACKWARD"}
        DELETE /config => {"compatibilityLevel":"BACKWARD"}
        GET /mode => {"mode":"READWRITE"}
        GET /associations/resources/-/t?resourceType=topic&associationType=value => []
        GET /v1/metadata/id => {"scope":{"path":[],"clusters":{"kafka-cluster":"cluster"}}}
        GET /v1/metadata/version => {"version":"8.3.1"}
        GET /subjects/s/versions => !40401 Subject 's' not found.
        GET /subjects/s/versions/1 => !40401
        GET /subjects/s/versions/latest/referencedby => !40401
        POST /subjects/s {$INT} => !40401
        DELETE /subjects/s => !40401
        DELETE /subjects/s/versions/1 => !40401
        GET /schemas/ids/1 => !40403
        GET /schemas/ids/1/subjects => !40403
        GET /schemas/guids/ef524ea1-b91e-7317-3d93-8ade36c1db32 => !40403
        GET /schemas/guids/x => !40403
    "#);
    assert_eq!(registry.log, []);
}

#[test]
fn bad_requests_get_their_code_and_cause() {
    run(r#"
        GET /other => !404
        GET /schemas/ids/x => !404
        PUT /subjects => !405
        GET /subjects/%ff/versions => !400 UTF-8
        GET /subjects?limit=x => !400 limit
        GET /subjects/s/versions/0 => !42202
        GET /subjects/s/versions/-2 => !42202
        GET /subjects/s/versions/2147483648 => !42202
        POST /subjects/s/versions { => !400 JSON
        POST /subjects/s/versions [] => !400
        POST /subjects/s/versions {"schema":{}} => !400 'schema' must be a string
        POST /subjects/s/versions {$INT,"metadata":{"tags":{"a":1}}} => !400
        POST /subjects/s/versions {} => !42201 missing
        POST /subjects/s/versions {"schema":"","schemaType":"PROTOBUF"} => !42201 empty
        POST /subjects/s/versions {$ARRAY} => !42201
        POST /subjects/s/versions {$BAD_DEFAULT} => !42201 age
        POST /subjects/s/versions {$INT,"schemaType":"XML"} => !42201 XML
        POST /subjects/s/versions {$INT,"references":[{}]} => !42201
        POST /subjects/s/versions {$INT,"version":2} => !42201 next version
        POST /subjects/s/versions {$INT,"version":-2} => !42202
        POST /subjects/s/versions {$INT,"id":1} => !42205
        POST /subjects/__GLOBAL/versions {$INT} => !42208
        POST /subjects/:.__GLOBAL:s/versions {$INT} => !42208
        POST /subjects/:.c:/versions {$INT} => !42208
        POST /subjects//versions {$INT} => !42208
        POST /subjects/a%00/versions {$INT} => !42208
        PUT /config/__GLOBAL {"compatibility":"NONE"} => !42208
        PUT /config {"compatibility":"SIDEWAYS"} => !42203 FULL_TRANSITIVE
        PUT /config {"compatibilityPolicy":"LAX"} => !42203
        PUT /mode {"mode":"OFF"} => !42204
        PUT /mode {} => !42204
    "#);
}

#[test]
fn a_body_must_not_be_a_form_or_plain_text() {
    for (content_type, code) in [
        (None, None),
        (Some("application/vnd.schemaregistry+json"), None),
        (Some("Application/JSON; charset=utf-8"), None),
        (Some("text/plain"), Some(415)),
        (Some("application/x-www-form-urlencoded"), Some(415)),
    ] {
        assert_eq!(Request::parse("POST", "/subjects/s", content_type, b"{}").err().map(|error| error.code), code);
    }
}

#[test]
fn one_content_has_one_id() {
    run(r#"
        POST /subjects/s/versions {$INT,"references":null,"id":-1,"version":0,"ruleSet":{},"x":1} => {"id":1,"version":1}
        POST /subjects/s/versions {$LONG} => {"id":2,"version":2,"schemaType":"AVRO",$LONG,"references":null}
        POST /subjects/s/versions {"schema":"{ \"type\": \"int\" }"} => {"id":1,"version":1,$INT}
        END
        POST /subjects/a%2Fb%20%C3%A9+/versions {$LONG} => {"id":2,"version":1}
        GET /subjects => ["a/b é+","s"]
        POST /subjects/s {"schema":"{\"type\":\"long\"}"} => {"subject":"s","version":2,"id":2}
        POST /subjects/s {$STRING} => !40403
        GET /subjects/s/versions/1 => {"subject":"s","id":1,$INT,"ts":0,"deleted":false,"ruleSet":null}
        GET /subjects/s/versions/-1 => {"version":2}
        GET /subjects/s/versions/latest/schema => "long"
        GET /subjects/s/versions/3 => !40402
        GET /schemas/ids/1?fetchMaxId=True => {"id":null,"maxId":2,"guid":"ef524ea1-b91e-7317-3d93-8ade36c1db32"}
        GET /schemas/ids/2?subject=s&fetchMaxId=False => {"subject":"s","version":2,"maxId":null}
        GET /schemas/ids/1/schema?subject=other => "int"
        GET /schemas/ids/2/subjects => ["a/b é+","s"]
        GET /schemas/ids/2/versions?offset=1 => [{"subject":"s","version":2}]
        GET /schemas/guids/ef524ea1-b91e-7317-3d93-8ade36c1db32 => {$INT,"subject":null,"version":null,"id":null}
        GET /subjects/s/versions?limit=1 => [1]
        GET /subjects/s/versions?offset=1&limit=-1 => [2]
        GET /schemas?offset=1&limit=1 => [{"subject":"s","version":1}]
        GET /schemas?subjectPrefix=s&latestOnly=true => [{"version":2}]
    "#);
}

#[test]
fn normalization_is_asked_for_or_configured() {
    run(r#"
        POST /subjects/s/versions?normalize=True {"schemaType":"JSON","schema":"{\"b\":1,\"a\":1}"} => {"id":1}
        POST /subjects/s {"schemaType":"JSON","schema":"{\"a\":1,\"b\":1}"} => {"id":1}
        POST /subjects/s {"schemaType":"JSON","schema":"{\"b\":1,\"a\":1}"} => !40403
        PUT /config {"normalize":true}
        POST /subjects/s {"schemaType":"JSON","schema":"{\"b\":1,\"a\":1}"} => {"id":1}
    "#);
}

#[test]
fn protobuf_is_text_unless_a_descriptor_is_requested() {
    let mut registry = run(r#"POST /subjects/p/versions {"schemaType":"PROTOBUF",$PROTO}"#);
    let entry = registry.send("GET /subjects/p/versions/1?format=serialized");
    let descriptor = &entry["schema"];
    let guid = entry["guid"].as_str().unwrap();
    assert!(!descriptor.to_string().contains(' '), "{descriptor}");
    let body = json!({"schemaType": "PROTOBUF", "schema": descriptor});
    registry.run(&format!(
        r#"GET /schemas/ids/1?format=serialized => {body}
        GET /schemas/ids/1/schema?format=serialized => {descriptor}
        GET /schemas/guids/{guid}?format=serialized => {body}
        POST /subjects/p?format=serialized {body} => {body}
        POST /subjects/q/versions {body} => {{"id":1,$PROTO}}"#
    ));
}

#[test]
fn each_level_checks_its_directions_and_versions() {
    // Against the first version only, the first history is not backward compatible, and the second not forward.
    let histories = [
        ["$EMPTY", "$OPTIONAL", "$REQUIRED"],
        ["$REQUIRED", "$OPTIONAL", "$EMPTY"],
        ["$INT", "$INT", "$LONG"],
        ["$LONG", "$LONG", "$INT"],
        ["$INT", "$INT", r#""schemaType":"PROTOBUF",$PROTO"#],
    ];
    for (level, verdicts) in [
        ("none", [true, true, true, true, true]),
        ("BACKWARD", [true, true, true, false, false]),
        ("BACKWARD_TRANSITIVE", [false, true, true, false, false]),
        ("FORWARD", [true, true, false, true, false]),
        ("FORWARD_TRANSITIVE", [true, false, false, true, false]),
        ("Full", [true, true, false, false, false]),
        ("FULL_TRANSITIVE", [false, false, false, false, false]),
    ] {
        for ([first, second, third], verdict) in histories.into_iter().zip(verdicts) {
            let outcome = if verdict { "{}" } else { "!40901" };
            run(&format!(
                r#"PUT /config/{level} {{"compatibility":"{level}"}}
                POST /subjects/{level}/versions {{{first}}}
                POST /subjects/{level}/versions {{{second}}}
                POST /compatibility/subjects/{level}/versions {{{third}}} => {{"is_compatible":{verdict}}}
                POST /subjects/{level}/versions {{{third}}} => {outcome}"#
            ));
        }
    }
}

#[test]
fn a_check_takes_the_named_live_version() {
    run(r#"
        POST /compatibility/subjects/s/versions {$INT} => {"is_compatible":true,"messages":null}
        POST /compatibility/subjects/s/versions/latest?verbose=true {$INT} => {"is_compatible":true,"messages":[]}
        POST /compatibility/subjects/s/versions/1 {$INT} => !40402
        POST /compatibility/subjects/s/versions {$ARRAY} => !42201
        POST /compatibility/subjects/s/versions?verbose=true {$ARRAY} => {"is_compatible":false}
        PUT /config {"compatibility":"BACKWARD_TRANSITIVE"}
        POST /subjects/s/versions {$EMPTY}
        POST /subjects/s/versions {$OPTIONAL}
        POST /compatibility/subjects/s/versions/latest {$REQUIRED} => {"is_compatible":true}
        POST /compatibility/subjects/s/versions/1 {$REQUIRED} => {"is_compatible":false}
        POST /subjects/s/versions {$REQUIRED} => !40901 the field age has no default
        DELETE /subjects/s/versions/1
        POST /subjects/s/versions {$REQUIRED}
        POST /subjects/j/versions {"schemaType":"JSON","schema":"{\"properties\":{}}"}
        POST /subjects/j/versions {"schemaType":"JSON","schema":"{\"properties\":{\"a\":{\"type\":\"null\"}}}"} => !40901
        PUT /config/j {"compatibilityPolicy":"lenient"}
        POST /subjects/j/versions {"schemaType":"JSON","schema":"{\"properties\":{\"a\":{\"type\":\"null\"}}}"}
    "#);
}

#[test]
fn references_are_fixed_resolved_and_protected() {
    run(r#"
        POST /subjects/s/versions {$ARRAY,$USES_R} => !42201 subject 'r'
        POST /subjects/r/versions {$EMPTY}
        POST /subjects/s/versions {$ARRAY,"references":[{"name":"R","subject":"r","version":-1}]} => {$USES_R}
        GET /schemas/ids/2?format=resolved => {$INLINE,"guid":"72f59fcb-455d-b90a-4833-0a17255ace5f"}
        POST /subjects/s {$INLINE} => {"id":2,$ARRAY}
        POST /subjects/s/versions {$INLINE} => {"id":2}
        POST /subjects/p/versions {"schemaType":"PROTOBUF",$PROTO,$USES_R} => !42201 AVRO
        POST /subjects/other/versions {$REQUIRED}
        POST /subjects/s/versions {$ARRAY,"references":[{"name":"R","subject":"other","version":1}]} => !40901
        GET /subjects/r/versions/1/referencedby => [2]
        DELETE /subjects/r => !42206 id 2
        DELETE /subjects/r/versions/1 => !42206
        DELETE /subjects/s
        GET /subjects/r/versions/1/referencedby => []
        DELETE /subjects/r
        GET /schemas/ids/2?format=resolved => {$INLINE}
        POST /subjects/s/versions {$ARRAY,$USES_R} => !42201
        DELETE /subjects/r?permanent=true => !42206 soft-deleted
        PUT /mode/r {"mode":"IMPORT"} => !42206
        POST /subjects/r/versions {$EMPTY} => {"id":1,"version":2}
        GET /subjects/r/versions/1?deleted=true => {"deleted":true}
        DELETE /subjects/s?permanent=true
        DELETE /subjects/r/versions/1?permanent=true
    "#);
}

#[test]
fn deletion_is_soft_and_then_hard() {
    run(r#"
        POST /subjects/s/versions {$INT}
        POST /subjects/s/versions {$LONG}
        POST /subjects/t/versions {$INT}
        PUT /config/s {"compatibility":"NONE"}
        PUT /mode/s {"mode":"READWRITE"}
        DELETE /subjects/s?permanent=true => !40405
        DELETE /subjects/s/versions/2?permanent=true => !40407
        DELETE /subjects/s/versions/3 => !40402
        DELETE /subjects/s/versions/latest => 2
        DELETE /subjects/s/versions/2 => !40406
        GET /subjects/s/versions => [1]
        GET /subjects/s/versions?deleted=true => [1,2]
        GET /subjects/s/versions?deletedOnly=true => [2]
        GET /subjects/s/versions/latest => {"version":1}
        GET /subjects/s/versions/2 => !40402
        POST /subjects/s {$LONG} => !40403
        POST /subjects/s?deleted=true {$LONG} => {"version":2,"deleted":true}
        GET /schemas/ids/2 => {$LONG}
        GET /schemas/ids/2/subjects => []
        GET /schemas/ids/2/subjects?deleted=true => ["s"]
        POST /subjects/s/versions {$LONG} => {"id":2,"version":3}
        GET /subjects/s/versions?deleted=true => [1,3]
        DELETE /subjects/s => [1,3]
        DELETE /subjects/s => !40404
        GET /subjects/s/versions/latest => !40401
        GET /subjects => ["t"]
        GET /subjects?deleted=true => ["s","t"]
        GET /subjects?deletedOnly=true => ["s"]
        GET /schemas?deleted=true => [{"id":1},{"id":2},{"id":1}]
        GET /config/s => {"compatibilityLevel":"NONE"}
        DELETE /subjects/s?permanent=true => [1,3]
        GET /config/s => !40408
        GET /mode/s => !40409
        GET /schemas/ids/1 => {"subject":"t"}
        GET /schemas/ids/2 => !40403
        COMPACT
        POST /subjects/s/versions {$STRING} => {"id":3,"version":1}
        COMPACT
        GET /subjects/s/versions => [1]
    "#);
}

#[test]
fn config_is_merged_and_inherited() {
    run(r#"
        DELETE /config/s => !40401
        DELETE /mode/s => !40401
        PUT /config {"compatibility":"FULL"} => {"compatibility":"FULL","compatibilityLevel":null}
        GET /config/s => !40408
        PUT /config/s {"normalize":true,"compatibility":null,"defaultRuleSet":{}} => {"defaultRuleSet":null}
        GET /config/s?defaultToGlobal=true => {"compatibilityLevel":"FULL","normalize":true}
        PUT /config/s {"compatibility":"none","validateFields":false}
        DELETE /config/s => {"compatibilityLevel":"NONE","normalize":true,"validateFields":false}
        GET /config/:.c:s?defaultToGlobal=true => {"compatibilityLevel":"BACKWARD"}
        PUT /config/:.__GLOBAL: {"compatibility":"FORWARD"}
        GET /config/:.c:s?defaultToGlobal=true => {"compatibilityLevel":"FORWARD"}
        PUT /contexts/.c/config {"compatibility":"NONE"}
        GET /config/:.c:s?defaultToGlobal=true => {"compatibilityLevel":"NONE"}
        DELETE /config => {"compatibilityLevel":"FULL"}
        GET /config => {"compatibilityLevel":"FORWARD"}
    "#);
}

#[test]
fn validate_new_schemas_is_stored_and_inherited() {
    run(r#"
        POST /subjects/s/versions {$BAD_DEFAULT} => !42201
        PUT /config {"validateNewSchemas":"no"} => !400
        PUT /config {"validateNewSchemas":false} => {"validateNewSchemas":false}
        PUT /config/strict {"validateNewSchemas":true}
        WROTE {"keytype":"CONFIG","subject":"strict","magic":0} {"subject":"strict","validateNewSchemas":true}
        COMPACT
        GET /config/s?defaultToGlobal=true => {"validateNewSchemas":false}
        POST /compatibility/subjects/s/versions {$BAD_DEFAULT} => {"is_compatible":true}
        POST /subjects/s/versions {$BAD_DEFAULT} => {"version":1}
        POST /subjects/s/versions {$STRING} => !40901
        POST /compatibility/subjects/strict/versions {$BAD_DEFAULT} => !42201
        POST /subjects/strict/versions {$BAD_DEFAULT} => !42201
        DELETE /config
        POST /subjects/t/versions {$BAD_DEFAULT} => !42201
        APPEND {"keytype":"CONFIG","subject":"t","magic":0} {"subject":"t","validateNewSchemas":false}
        POST /subjects/t/versions?normalize=true {$BAD_DEFAULT} => {"version":1}
    "#);
}

#[test]
fn without_validation_only_avros_namespaces_and_defaults_are_unchecked() {
    let mut registry = run(r#"PUT /config {"validateNewSchemas":false,"compatibility":"NONE"}"#);
    let record = |name: &str, field: &str| {
        let fields = json!([{"name": field, "type": "int"}, {"name": "next", "type": ["null", name]}]);
        json!({"schema": json!({"type": "record", "name": name, "fields": fields}).to_string()})
    };
    for (body, outcome) in [
        (record("pg-prod.1st.Value", "id"), "{}"),
        (record("pg.Val-ue", "id"), "!42201 Val-ue"),
        (record("pg.Value", "i-d"), "!42201 i-d"),
        (json!({"schema": r#""Undefined""#}), "!42201"),
        (json!({"schemaType": "JSON", "schema": r#"{"type":"string","maxLength":"x"}"#}), "!42201"),
    ] {
        registry.run(&format!("POST /subjects/s/versions {body} => {outcome}"));
    }
}

#[test]
fn an_alias_serves_another_subject() {
    let registry = run(r#"
        PUT /config/a {"alias":"s"}
        PUT /config/s {"alias":"a"}
        POST /subjects/a/versions {$INT}
        PUT /config/s {"alias":""}
        GET /subjects => ["s"]
        GET /subjects/s/versions => [1]
        GET /subjects/a/versions/1 => {"subject":"s"}
        GET /subjects?configured=true => ["a","s"]
        GET /config/a => {"alias":"s"}
    "#);
    let guid = registry.state.registered("a", 1).unwrap().guid();
    assert!(registry.state.registered_guid("a", guid).is_some());
    assert!(registry.state.registered_guid("b", guid).is_none());
    assert!(registry.state.registered("a", 2).is_none());
}

#[test]
fn metadata_is_inherited_and_part_of_the_identity() {
    run(r#"
        POST /subjects/s/versions {$INT,"metadata":{"sensitive":["b"],"properties":{"b":"2","a":1},"tags":{"f":["y","x"]}}}
        GET /schemas/ids/1 => {"guid":"2f2e1794-2ac7-92a5-b573-c57213999492"}
        POST /subjects/s/versions {$LONG} => {"id":2,"metadata":{"properties":{"a":"1"},"tags":{"f":["x","y"]}}}
        POST /subjects/s/versions {$LONG} => {"id":2,"version":2}
        POST /subjects/s {$INT} => {"id":1}
        POST /subjects/s/versions {$LONG,"metadata":{"properties":{"a":"3"}}} => {"id":3}
        POST /subjects/s/versions {$LONG,"metadata":{}} => {"id":4,"metadata":null}
        GET /subjects/s/metadata?key=a&value=1&key=b&value=2 => {"version":2}
        GET /subjects/s/metadata?key=a&value=2 => !40403
        GET /subjects/s/metadata?key=a => !400
        PUT /config/s {"compatibilityGroup":"a"}
        POST /subjects/s/versions {$STRING,"metadata":{"properties":{"a":"1"}}} => !40901 version 2
        POST /subjects/s/versions {$STRING,"metadata":{"properties":{"a":"4"}}}
        PUT /config/t {"defaultMetadata":{"properties":{"a":"d","b":"d"}},"overrideMetadata":{"properties":{"c":"o"}}}
        POST /subjects/t/versions {$INT,"metadata":{"properties":{"b":"own","c":"own"}}}
        GET /subjects/t/versions/1 => {"metadata":{"properties":{"a":"d","b":"own","c":"o"}}}
    "#);
}

#[test]
fn read_only_mode_allows_only_repeats() {
    run(r#"
        POST /subjects/s/versions {$INT}
        PUT /mode {"mode":"readonly"} => {"mode":"READONLY"}
        GET /mode/s?defaultToGlobal=true => {"mode":"READONLY"}
        POST /subjects/s/versions {$INT} => {"id":1}
        POST /subjects/s/versions {$LONG} => !42205
        DELETE /subjects/s => !42205
        DELETE /subjects/s/versions/1 => !42205
        PUT /config/s {"normalize":true} => !42205
        DELETE /config => !42205
        PUT /mode/s {"mode":"READWRITE"}
        POST /subjects/s/versions {$LONG}
        PUT /mode {"mode":"READONLY_OVERRIDE"}
        DELETE /subjects/s => !42205
        DELETE /mode/s => {"mode":"READWRITE"}
    "#);
}

#[test]
fn an_import_chooses_ids_but_never_changes_one() {
    run(r#"
        POST /subjects/s/versions {$INT}
        PUT /mode {"mode":"IMPORT"} => !42205 force
        PUT /mode/t {"mode":"IMPORT"}
        PUT /mode?force=true {"mode":"IMPORT"}
        POST /subjects/s/versions {$LONG} => !42205 requires an id
        POST /subjects/s/versions {$LONG,"id":1} => !42205 id 1
        POST /subjects/s/versions {$LONG,"id":2,"version":1} => !42205 Version 1
        POST /subjects/s/versions {$ARRAY,"id":2} => !42201
        POST /subjects/s/versions {$STRING,"id":50,"version":7} => {"id":50,"version":7}
        POST /subjects/s/versions {$STRING,"id":50} => {"version":7}
        END
        POST /subjects/s/versions {$BAD_DEFAULT,"id":20,"version":3}
        POST /subjects/s/versions {"schema":" \"int\"","id":21} => {"id":21,"version":8,$INT}
        POST /subjects/s/versions {"schema":" \"int\"","id":22,"guid":"25bdae94-e02a-a7b2-9c71-50e4f2df58db"}
        GET /schemas/ids/22 => {"schema":" \"int\""}
        DELETE /subjects/s => [1,3,7,8,9]
        DELETE /subjects/s?permanent=true
        COMPACT
        POST /subjects/s/versions {$LONG,"id":1} => !42205 before its deletion
        POST /subjects/s/versions {$INT,"id":1}
        DELETE /mode => {"mode":"IMPORT"}
        POST /subjects/s/versions {$LONG} => {"id":51}
        POST /subjects/t/versions {$EMPTY,"id":2147483647,"version":2147483647}
        POST /subjects/t/versions {$INT,"id":1} => !42202
        POST /subjects/u/versions {$OPTIONAL} => !42205 highest id
    "#);
}

#[test]
fn a_context_has_its_own_ids() {
    run(r#"
        POST /subjects/:.:s/versions {$INT} => {"id":1}
        POST /subjects/:.c:r/versions {$EMPTY} => {"id":1}
        POST /contexts/.c/subjects/s/versions {$INT} => {"id":2}
        POST /contexts/c/subjects/t/versions {$ARRAY,$USES_R} => {"id":3,$USES_R}
        GET /subjects => [":.c:r",":.c:s",":.c:t","s"]
        GET /subjects?subjectPrefix=:.: => ["s"]
        GET /subjects?subjectPrefix=:*:s => [":.c:s","s"]
        GET /contexts/.c/subjects => [":.c:r",":.c:s",":.c:t"]
        GET /schemas/ids/1 => {$INT}
        GET /schemas/ids/2 => !40403
        GET /schemas/ids/1?subject=r => {$EMPTY}
        GET /schemas/ids/1?subject=t => {$INT}
        GET /schemas/ids/1?subject=%3A.c%3A => {$EMPTY}
        GET /contexts/.c/schemas/ids/1?subject=s => {$EMPTY}
        GET /schemas/guids/ef524ea1-b91e-7317-3d93-8ade36c1db32/ids => [{"context":".","id":1},{"context":".c","id":2}]
        DELETE /subjects/:.c:r => !42206
        POST /subjects/:.d:s/versions {$INT}
        DELETE /subjects/:.d:s
        DELETE /contexts/.d => !42211
        DELETE /subjects/:.d:s?permanent=true
        GET /contexts => [".",".c",".d"]
        DELETE /contexts/.d
        COMPACT
        GET /contexts => [".",".c"]
        POST /subjects/:.d:s/versions {$LONG} => {"id":2}
    "#);
}

#[test]
fn half_a_surrogate_pair_is_stored_as_its_escape() {
    run(r#"POST /subjects/s/versions {"schemaType":"JSON","schema":"{\"title\":\"\ud83d\"}"} => {"id":1}
        POST /subjects/s {"schemaType":"JSON","schema":"{\"title\":\"\\ud83d\"}"} => {"schema":"{\"title\":\"\\uD83D\"}"}"#);
}
