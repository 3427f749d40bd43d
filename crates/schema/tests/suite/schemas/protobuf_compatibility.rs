//! The compatibility rules of Protobuf.

use milena_schema::{Format, ParsedSchema, Policy};

use super::protobuf::{schema, with_syntax};
use super::{assert_verdicts, backward, parse};

fn with_fields(fields: &str) -> ParsedSchema {
    schema(&format!("message M {{ {fields} }} message A {{}} message B {{}} enum E {{ X = 0; }} enum F {{ Y = 0; }}"))
}

#[test]
fn a_type_can_change_only_within_its_group() {
    let groups = "int32 int64 uint32 uint64 bool E F;sint32 sint64;fixed32 sfixed32;fixed64 sfixed64;string bytes;float;\
        double;A .A;B;map<int32,string> map<int64,bytes>;map<string,string>;map<string,A>;map<string,B>";
    let types = groups.split(';').flat_map(|group| group.split(' ').map(move |name| (group, name)));
    let schemas: Vec<_> = types.map(|(group, name)| (group, with_fields(&format!("{name} a = 1;")))).collect();
    for (old_group, old) in &schemas {
        for (new_group, new) in &schemas {
            assert_eq!(backward(old, new).is_empty(), old_group == new_group, "{}{}", old.text(), new.text());
        }
    }
}

#[test]
fn messages_match_by_name() {
    let table = "package a; message M {} | package b; message M {} | the name is b in the new schema and a in the old | is b in the new
        message M {} | package b; message M {} | package | package
        message M {} | message N {} message M {} | ok | N: the message is missing in the old schema
        message M { message N {} } | message M {} | M.N: the message is missing in the new schema | ok
        message M {} message N {} | message N {} message M {} | ok | ok
        enum E { A = 0; B = 1; } enum F { C = 0; } | enum E { Z = 0; } | ok | ok";
    assert_verdicts(table, Policy::Strict, schema);
}

#[test]
fn fields_match_by_number() {
    let table = "int32 a = 1; M m = 2; | string a = 1; M m = 2; | M.a (field 1): the type is string in the new schema and int32 in the old | string in the new
        int32 a = 1; string b = 2; | string a = 2; int32 c = 1; bool d = 3; | ok | ok
        reserved 1; | map<string, A> a = 1; | ok | ok
        map<string, A> a = 1; | map<string, A> b = 1; | ok | ok
        int32 a = 1; int32 b = 2; | optional int32 a = 1; optional int32 b = 2; | ok | ok
        optional int32 a = 1; | repeated int32 a = 1; | the label is repeated in the new | label
        optional string a = 1; | repeated string a = 1; | ok | ok
        int32 a = 1; | repeated int32 a = 1; | ok | ok
        int32 a = 1; | oneof o { int32 a = 1; int32 b = 2; } | ok | ok
        int32 a = 1; | oneof o { string a = 1; } | ok | type
        oneof o { int32 a = 1; } | oneof o { string a = 1; } | type | type
        oneof o { A a = 1; } | oneof o { A a = 1; B b = 2; } | ok | missing from the oneof o in the old
        A a = 1; B b = 2; | oneof o { A a = 1; B b = 2; } | both it and a into the oneof o | ok
        oneof o { A a = 1; } B b = 2; | oneof o { A a = 1; B b = 2; } | into the existing oneof o | missing from the oneof
        oneof o { A a = 1; B b = 2; } | oneof p { A a = 1; B b = 2; } | ok | ok";
    assert_verdicts(table, Policy::Strict, with_fields);
}

#[test]
fn a_required_field_is_neither_added_nor_removed() {
    let table = "; | required int32 a = 1; | the required field is missing in the old | missing in the old
        optional string a = 1; | required string a = 1; | the label is required | ok";
    assert_verdicts(table, Policy::Strict, |fields| schema(&format!("syntax = 'proto2'; message M {{ {fields} }}")));
}

#[test]
fn a_check_sees_through_references() {
    let table = "int32 a = 1; | string a = 1; | R.a (field 1): the type | R.a
        int32 a = 1; | int64 a = 1; R r = 2; | ok | ok";
    assert_verdicts(table, Policy::Strict, |fields| {
        let reference = with_syntax(&format!("message R {{ {fields} }}"));
        parse(Format::Protobuf, "import 'r'; message M { map<string, R> r = 1; }", &[("r", reference.as_str())])
            .unwrap()
    });
}
