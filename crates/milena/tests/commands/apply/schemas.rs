//! The schemas of a state file.

use super::*;
use crate::subjects::start;

/// `a` sorts before the subject that it refers to, and `z` has a history that its level rejects.
const HISTORY: &str = r#"
schemas:
  a:
    versions:
      - {type: avro, schema: '["null", "Z"]', references: [{name: Z, subject: z, version: 7}]}
  z:
    versions:
      - {type: avro, schema: '"int"'}
      - {type: avro, schema: '"long"'}
      - {version: 7, skip_check: true, schema: '{"type": "fixed", "name": "Z", "size": 1}'}
  ":.c:": {configs: {normalize: true}}
  ":.c:a/é":
    versions:
      - {type: json, schema: '{"type": "number", "maximum": 1e3}'}
      - {type: json, schema: '{"type": "number", "maximum": 1e3}', metadata: '{"properties": {"owner": "a"}}'}
  nickname: {configs: {alias: z}}
  relaxed:
    configs: {validateNewSchemas: false}
    versions: [{type: avro, schema: '{"type": "fixed", "name": "pg-prod.F", "size": 1}'}]
"#;

#[test]
fn exported_schemas_are_reproduced_and_pruned_in_the_order_of_their_references() {
    let (_broker, server) = start();
    let empty = run(&server, "export");
    let proto = save("\u{feff}// Größe\r\nsyntax = \"proto3\";\r\nmessage M { int32 a = 1; }\r\n");
    let beside =
        format!("schemas: {{p: {{versions: [{{type: protobuf, file: {:?}}}]}}}}", proto.path().file_name().unwrap());
    for file in [HISTORY, &documented_file(), &beside] {
        apply(&server, file, "--execute --only schemas", 0);
        apply(&server, file, "--check --only schemas", 0);
    }
    run(&server, "schema delete z --version 1 --execute");
    let exported = run(&server, "export");
    assert_contains(&exported, "schema: |\n          syntax = \"proto3\";\n");
    apply(&server, &exported, "--check --prune", 0);
    let (_other, copy) = start();
    apply(&copy, &exported, "--execute", 0);
    apply(&copy, &exported, "--check --prune", 0);
    assert_output(&copy, "schema list a", 0, "Z=z:2");
    assert_output(&copy, "schema config z", 0, "FULL");
    // As a run leaves it that is killed while it registers without a check.
    run(&copy, "schema config z --set compatibility=NONE");
    assert_contains(&apply(&copy, &exported, "--execute", 0), "- compatibility: NONE");

    assert_contains(
        &apply(&server, "schemas: {a: {}}", "--execute --prune", 1),
        "z version 3: not in the file, but a refers",
    );
    apply(&server, empty, "--execute --prune", 0);
    assert_eq!(run_json(&server, "export")["schemas"], json!({}));
    assert_output(&server, "topic list --internal", 0, "_schemas");
}

#[test]
fn schemas_are_checked_before_anything_changes() {
    let (_broker, server) = start();
    let file = |name: &str| format!("schemas: {{s: {{versions: [{{type: avro, schema: '\"{name}\"'}}]}}}}");
    apply(&server, file("int"), "--execute", 0);
    assert_contains(&apply(&server, file("long"), "--execute --prune", 0), "    -\"int\"\n    +\"long\"\n");
    assert_contains(&apply(&server, file("int"), "--check --prune", 5), "- schema s version 2");
    run(&server, "schema config locked --set mode=READONLY");
    let before = run(&server, "export");
    let wrong = r#"
topics: {new: {}}
schemas:
  s:
    versions:
      - {type: avro, schema: '"long"'}
      - {type: avro, schema: '"int"'} # cannot follow version 2
  new:
    configs: {compatibility: full}
    versions:
      - {type: avro, schema: '"int"'}
      - {type: avro, schema: '"long"'} # not FULL compatible with version 1
  invalid: {versions: [{type: avro, schema: '"nope"'}]} # nope
  dangling: {versions: [{type: avro, schema: '"X"', references: [{name: X, subject: x}]}]} # X=x
  locked: {versions: [{type: avro, schema: '"int"'}]} # READONLY
"#;
    assert_rejected(&server, wrong);
    assert_rejected(&server, &(file("string") + " # not BACKWARD compatible with version 2"));
    assert_rejected(
        &server,
        "schemas: {c: {versions: [{type: json, schema: '{}', references: [{name: c, subject: c}]}]}} # cycle",
    );
    assert_eq!(run(&server, "export"), before);
}
