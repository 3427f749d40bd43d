use serde_json::json;

use super::run;
use crate::json::quote;

#[test]
fn records_have_confluents_bytes() {
    run(r#"
        POST /subjects/s/versions {$INT}
        WROTE {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} {"subject":"s","version":1,"id":1,"schemaType":"AVRO",$INT,"deleted":false}
        END
        DELETE /subjects/s
        WROTE {"keytype":"DELETE_SUBJECT","subject":"s","magic":0} {"subject":"s","version":1}
        PUT /mode/s {"mode":"IMPORT"}
        WROTE {"keytype":"NOOP","subject":"milena.retired.id:.:1","magic":0} {"guid":"ef524ea1-b91e-7317-3d93-8ade36c1db32"}
        WROTE {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} null
        WROTE {"keytype":"CLEAR_SUBJECT","subject":"s","magic":0} {"subject":"s"}
        WROTE {"keytype":"MODE","subject":"s","magic":0} {"subject":"s","mode":"IMPORT"}
        END
        PUT /config {"compatibility":"full"}
        WROTE {"keytype":"CONFIG","magic":0} {"compatibilityLevel":"FULL"}
        PUT /config/é😀 {"normalize":true}
        WROTE {"keytype":"CONFIG","subject":"é\uD83D\uDE00","magic":0} {"subject":"é😀","normalize":true}
        POST /subjects/:.c:s/versions {$INT}
        WROTE {"keytype":"CONTEXT","tenant":"default","context":".c","magic":0} {"tenant":"default","context":".c"}
    "#);
}

#[test]
fn strings_are_escaped_like_serde_json_does() {
    for character in ('\0'..='\u{100}').chain(['😀']) {
        for text in [String::new(), character.to_string(), format!("\"{character}\\\n")] {
            assert_eq!(quote(&text), json!(text).to_string());
        }
    }
}

#[test]
fn a_write_removes_other_spellings_and_keeps_unknown_fields() {
    run(r#"
        APPEND {"keytype":"CONFIG","subject":null,"magic":0} {"compatibilityLevel":"NONE","future":1}
        APPEND {"subject":"s","version":1,"magic":1,"keytype":"SCHEMA"} {"id":1,$INT,"ruleSet":{"a":1}}
        GET /schemas/ids/1 => {"schemaType":"AVRO","ruleSet":{"a":1}}
        PUT /config {"compatibility":"FULL"}
        WROTE {"keytype":"CONFIG","subject":null,"magic":0} null
        WROTE {"keytype":"CONFIG","magic":0} {"compatibilityLevel":"FULL","future":1}
        DELETE /subjects/s/versions/1
        WROTE {"subject":"s","version":1,"magic":1,"keytype":"SCHEMA"} null
        WROTE {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} {"subject":"s","version":1,"id":1,"schemaType":"AVRO",$INT,"deleted":true,"ruleSet":{"a":1}}
        DELETE /subjects/s?permanent=true
        COMPACT
        GET /subjects?deleted=true => []
    "#);
}

#[test]
fn text_that_was_taken_over_keeps_its_bytes_and_its_id() {
    run(r#"
        APPEND {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} {"id":1,"schema":" \"int\""}
        APPEND {"keytype":"SCHEMA","subject":"t","version":1,"magic":1} {"id":2,"schema":"unparsable"}
        APPEND {"keytype":"SCHEMA","subject":"u","version":1,"magic":1} {"id":3,$BAD_DEFAULT}
        GET /schemas/ids/1 => {"schema":" \"int\"","guid":"25bdae94-e02a-a7b2-9c71-50e4f2df58db"}
        POST /subjects/s/versions {$INT} => {"id":1,"version":1}
        POST /subjects/other/versions {"schema":" \"int\""} => {"id":1}
        DELETE /subjects/s
        POST /subjects/s/versions {$INT} => {"id":1,"version":2,"schema":" \"int\""}
        POST /subjects/t {"schema":"unparsable"} => {"id":2}
        POST /subjects/t/versions {$INT} => !40901 cannot be compared
        POST /subjects/u/versions?normalize=true {$BAD_DEFAULT} => {"id":3}
        POST /subjects/u/versions {$OPTIONAL} => {"id":4}
    "#);
}

#[test]
fn unreadable_records_are_skipped_but_keep_their_ids() {
    run(r#"
        APPEND {"keytype":"NOOP","magic":0} null
        APPEND {"keytype":"NOOP","subject":"s","magic":0} anything
        SKIP garbage {}
        SKIP {"keytype":"FUTURE"} {}
        SKIP {"keytype":"SCHEMA","subject":"s"} {}
        SKIP {"keytype":"MODE","magic":0} {"mode":"FUTURE"}
        SKIP {"keytype":"SCHEMA","subject":"t","version":1,"magic":1} garbage
        SKIP {"keytype":"SCHEMA","subject":"t","version":1,"magic":1} {"id":7,"schemaType":"XML",$INT}
        POST /subjects/s/versions {$INT} => {"id":8}
    "#);
}

#[test]
fn redpandas_void_records_are_skipped() {
    run(r#"
        APPEND {"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":0} {"id":1,$INT}
        SKIP {"keytype":"SCHEMA","subject":"t","version":1,"magic":1,"seq":0,"node":1} {"id":1,$INT}
        APPEND {"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":2,"node":1} {"id":1,$INT,"deleted":true}
        GET /subjects?deleted=true => ["s"]
        DELETE /subjects/s?permanent=true
        COMPACT
        GET /subjects?deleted=true => []
    "#);
}

#[test]
fn the_first_schema_keeps_an_id_that_two_writers_gave_out() {
    run(r#"
        APPEND {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} {"id":1,$INT}
        SKIP {"keytype":"SCHEMA","subject":"t","version":1,"magic":1} {"id":1,$LONG}
        DELETE /subjects/s/versions/1
        COMPACT
        GET /schemas/ids/1 => {$INT}
    "#);
}

#[test]
fn a_version_that_another_registry_cleared_does_not_return() {
    run(r#"
        APPEND {"keytype":"SCHEMA","subject":"s","version":5,"magic":1} {"id":1,$INT}
        APPEND {"keytype":"DELETE_SUBJECT","subject":"s","magic":0} {"subject":"s","version":5}
        APPEND {"keytype":"CLEAR_SUBJECT","magic":0} {}
        POST /subjects/s/versions {$LONG} => {"id":2,"version":1}
        DELETE /subjects/s
        COMPACT
        GET /subjects/s/versions?deleted=true => [1]
    "#);
}

#[test]
fn the_next_write_reserves_an_id_that_another_registry_deleted() {
    run(r#"
        APPEND {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} {"id":9,$INT}
        APPEND {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} null
        GET /subjects?deleted=true => []
        END
        PUT /config {"normalize":true}
        COMPACT
        POST /subjects/s/versions {$LONG} => {"id":10}
    "#);
}

#[test]
fn associations_that_were_taken_over_are_served() {
    run(r#"
        APPEND {"keytype":"ASSOC","resourceName":"t"} {"resourceType":"topic","associationType":"value","subject":"s"}
        GET /associations/resources/-/t?resourceType=topic&associationType=value => [{"subject":"s"}]
        GET /associations/resources/-/t?associationType=key => []
        GET /associations/resources/-/other => []
        GET /associations/resources/other/t => []
        APPEND {"keytype":"ASSOC","resourceName":"t"} null
        GET /associations/resources/-/t => []
    "#);
}

#[test]
fn a_cycle_of_references_in_the_log_is_an_error() {
    run(r#"
        APPEND {"keytype":"SCHEMA","subject":"r","version":1,"magic":1} {"id":1,$ARRAY,$USES_R}
        GET /schemas/ids/1?format=resolved => !42201 levels of references
        DELETE /subjects/r
    "#);
}
