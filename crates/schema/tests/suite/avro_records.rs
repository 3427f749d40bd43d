use milena_schema::{Codec, Encoded, Format, Frame, LogicalTypes, References};

use crate::files::assert_fails;

fn avro(schema: &str) -> Codec {
    Codec::new(Format::Avro, schema, References::default()).unwrap()
}

fn logical(base: &str, name: &str) -> Codec {
    let attribute = if name.contains('.') { "connect.name" } else { "logicalType" };
    avro(&format!(
        r#"{{"type": "{base}", "{attribute}": "{name}", "name": "F", "size": 16, "precision": 30, "scale": 2}}"#
    ))
}

fn encode(codec: &Codec, json: &str) -> Vec<u8> {
    codec.encode_text(json).unwrap().with_prefix()
}

fn readable(codec: &Codec, record: &[u8]) -> String {
    codec.decode_text(record, None, LogicalTypes::Readable).unwrap().json
}

#[test]
fn logical_types_are_shown_as_text_that_gives_the_same_bytes() {
    for (base, name, underlying, text) in [
        ("int", "date", "-1", r#""1969-12-31""#),
        ("int", "date", "-800000", r#""-000221-09-04""#),
        ("int", "date", "2147483647", "2147483647"),
        ("int", "time-millis", "3600001", r#""01:00:00.001""#),
        ("long", "time-micros", "-1", "-1"),
        ("long", "timestamp-millis", "253402300799999", r#""9999-12-31T23:59:59.999Z""#),
        ("long", "timestamp-millis", "-9223372036854775808", "-9223372036854775808"),
        ("long", "timestamp-micros", r#""1970-01-01T02:00:00+01:00""#, r#""1970-01-01T01:00:00Z""#),
        ("long", "timestamp-nanos", "-1", r#""1969-12-31T23:59:59.999999999Z""#),
        ("long", "local-timestamp-millis", "1", r#""1970-01-01T00:00:00.001""#),
        ("long", "io.debezium.time.MicroTimestamp", "1", r#""1970-01-01T00:00:00.000001""#),
        ("long", "date", "1", "1"),
        ("fixed", "uuid", r#""0000111122223333""#, r#""30303030-3131-3131-3232-323233333333""#),
        ("fixed", "decimal", "-1234567890123456789012.3", r#""-1234567890123456789012.30""#),
        ("bytes", "decimal", "0", r#""0.00""#),
        ("bytes", "big-decimal", r#""\u0002x\u0004""#, r#""1.20""#),
        ("bytes", "big-decimal", r#""\u0002x\u0003""#, r#""120E+2""#),
    ] {
        let codec = logical(base, name);
        let record = encode(&codec, underlying);
        assert_eq!(readable(&codec, &record), text);
        assert_eq!(encode(&codec, text), record, "{text}");
    }
}

#[test]
fn no_time_is_rounded_and_no_offset_is_dropped_or_guessed() {
    for (base, name, text) in [
        ("int", "date", "2026-12-01T10:00"),
        ("int", "date", "20261201"),
        ("int", "time-millis", "10:00:00+01:00"),
        ("long", "timestamp-millis", "2026-12-01T10:00:00.0001Z"),
        ("long", "timestamp-millis", "2026-12-01T10:00:00"),
        ("long", "timestamp-nanos", "2300-01-01T00:00:00Z"),
        ("long", "local-timestamp-millis", "2026-12-01T10:00:00+01:00"),
    ] {
        assert_fails(logical(base, name).encode(&text.into()), "or a string such as");
    }
}

#[test]
fn schemas_that_java_accepts_convert_records() {
    let chain = format!("{}null{}", r#"{"n":"#.repeat(200), "}".repeat(200));
    for (schema, json) in [
        (
            r#"{"type": "record", "name": "my-db.1.R", "fields": [{"name": "größe-1", "type": "int"}]}"#,
            r#"{"größe-1":1}"#,
        ),
        ("// a\n[\"null\", /* b */ \"float\"]", "-0.0"),
        (r#"{"type": "error", "name": "E", "fields": []}"#, "{}"),
        (r#"{"type": "enum", "name": "E", "symbols": ["N/A"]}"#, r#""N/A""#),
        (r#"{"type": "bytes", "logicalType": "decimal", "precision": 1, "scale": 2}"#, r#""a""#),
        (r#"["null", {"type": "map", "values": {"type": "map", "values": "int"}}]"#, r#"{"map":{"b":1,"a":2}}"#),
        (r#"["float", "double"]"#, r#"{"double":5e-324}"#),
        (r#"{"type": "record", "name": "L", "fields": [{"name": "n", "type": ["null", "L"]}]}"#, &chain),
    ] {
        let codec = avro(schema);
        assert_eq!(readable(&codec, &encode(&codec, json)), json);
    }
}

#[test]
fn decoding_and_the_brokers_check_agree() {
    for (schema, payload, expected) in [
        (r#"{"type": "array", "items": "int"}"#, &b"\x01\x02\x02\x02\x04\0"[..], Ok("[1,2]")),
        (r#"{"type": "bytes", "a": 1}"#, b"no length", Ok(r#""no length""#)),
        (r#"["bytes"]"#, b"\0\x02a", Ok(r#""a""#)),
        (r#""int""#, b"\x80\x80\x80\x80\x10", Err("32 bits")),
        (r#""int""#, b"\0\0", Err("follow the value")),
        (r#""boolean""#, b"\x02", Err("neither 0 nor 1")),
        (r#""string""#, b"\x02\xff", Err("UTF-8")),
        (r#""string""#, b"\x01", Err("length")),
        (r#"["null"]"#, b"\x02", Err("no union branch 1")),
        (r#"{"type": "record", "name": "R", "fields": [{"name": "x", "type": "double"}]}"#, b"", Err("field x")),
    ] {
        let codec = avro(schema);
        let record = [b"\0\0\0\0\x01", payload].concat();
        let checked = codec.check(Frame::parse(&record, None).unwrap().unwrap(), 0);
        match expected {
            Ok(json) => assert_eq!(checked.map(|()| readable(&codec, &record)).unwrap(), json),
            Err(cause) => [checked, codec.decode(&record).map(drop)].into_iter().for_each(|it| assert_fails(it, cause)),
        }
    }
}

#[test]
fn a_loosely_written_decimal_is_a_decimal() {
    let decimal = r#""logicalType": "decimal", "precision": 4, "scale": 2"#;
    let fixed = r#""type": "fixed", "name": "F", "size": 2"#;
    for base in [r#""type": {"type": "bytes"}"#, fixed, &format!(r#""type": {{{fixed}}}"#)] {
        let field = format!(r#"{{"name": "x", "type": {{{base}, {decimal}}}, "default": "\u00ff", "order": null}}"#);
        let codec = avro(&format!(r#"{{"type": "record", "name": "R", "fields": [{field}]}}"#));
        assert_eq!(readable(&codec, &encode(&codec, "{}")), r#"{"x":"-0.01"}"#);
    }
}

#[test]
fn a_bare_value_takes_the_branch_that_holds_it() {
    let record = |name, kind| {
        format!(r#"{{"type": "record", "name": "{name}", "fields": [{{"name": "x", "type": "{kind}"}}]}}"#)
    };
    let records = format!("{}, {}", record("A", "float"), record("B", "double"));
    let decimal = r#"{"type": "bytes", "logicalType": "decimal", "precision": 30, "scale": 2}"#;
    for (branches, json, expected) in [
        (r#""null", "float", "double""#, "1234567.89", Ok(r#"{"double":1234567.89}"#)),
        (r#""float", "double""#, "0.1", Ok(r#"{"double":0.1}"#)),
        (r#""float", "double""#, "0.10000000000000001", Ok(r#"{"double":0.1}"#)),
        (r#""float", "double""#, "0.5", Ok(r#"{"float":0.5}"#)),
        (r#""float", "double""#, r#"{"float":1234567.89}"#, Ok(r#"{"float":1234567.9}"#)),
        (r#""float", "double""#, "0.12345678901234567890123", Err("ambiguous")),
        (r#""double", "long""#, "9007199254740993", Ok(r#"{"long":9007199254740993}"#)),
        (r#""long", "double""#, "12.0", Ok(r#"{"double":12.0}"#)),
        (r#""string", "long""#, "1.2e1", Ok(r#"{"long":12}"#)),
        (r#""string", "long""#, "12.5", Err("expected string or long")),
        (r#""int", "float""#, "0.1", Ok(r#"{"float":0.1}"#)),
        (r#""int", "float""#, "1099511627777", Err("ambiguous")),
        (r#""null", "float""#, "1234567.89", Ok("1234567.9")),
        (r#""double", "string""#, r#""NaN""#, Ok(r#"{"string":"NaN"}"#)),
        (r#""bytes", "string""#, r#""é""#, Ok(r#"{"string":"é"}"#)),
        (&format!(r#""float", {decimal}"#), "12.34", Ok(r#"{"decimal":"12.34"}"#)),
        (&format!(r#"{decimal}, "string""#), r#""007""#, Ok(r#"{"string":"007"}"#)),
        (&records, r#"{"x":1234567.89}"#, Ok(r#"{"B":{"x":1234567.89}}"#)),
    ] {
        let codec = avro(&format!("[{branches}]"));
        match expected {
            Ok(text) => assert_eq!(readable(&codec, &encode(&codec, json)), text, "{branches}: {json}"),
            Err(cause) => assert_fails(codec.encode_text(json).map(Encoded::with_prefix), cause),
        }
    }
}
