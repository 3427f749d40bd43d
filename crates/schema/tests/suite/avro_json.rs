//! Records in Avro's own JSON encoding, as the REST proxy takes them.

use std::process::Command;

use fastrand::Rng;
use milena_schema::{Codec, Encoded, Format, LogicalTypes, References};
use milena_testkit::tool::Tool;
use milena_testkit::{cache, rounds};
use serde_json::{Map, Value, json};

use crate::files::assert_fails;

const DECIMAL: &str = r#"{"type":"bytes","logicalType":"decimal","precision":10,"scale":2}"#;

#[test]
fn a_record_has_avros_meaning_if_it_has_one() {
    let pair = format!(
        r#"{{"type":"record","name":"R","fields":[{{"name":"a","type":{DECIMAL},"aliases":["old"]}},{{"name":"b","type":["null","int"]}}]}}"#
    );
    let maps = r#"["null",{"type":"map","values":{"type":"map","values":"int"}}]"#;
    for (schema, json, expected) in [
        (DECIMAL, r#""09""#, Ok(r#""123.45""#)),
        (DECIMAL, r#"".5""#, Ok(r#""118.29""#)),
        (DECIMAL, r#""\u00001.5""#, Ok(r#""32230.93""#)),
        (DECIMAL, "12.30", Ok(r#""12.30""#)),
        (DECIMAL, r#""-12.30""#, Err("as a JSON number")),
        (DECIMAL, r#""$1,234.50""#, Err("as a JSON number")),
        (&pair, r#"{"b":{"int":1.0},"old":"09"}"#, Ok(r#"{"a":"123.45","b":1}"#)),
        (&pair, r#"{"a":"12.30","b":null}"#, Err("as a JSON number")),
        (&pair, r#"{"a":"12.30","b":1}"#, Ok(r#"{"a":"12.30","b":1}"#)),
        (&pair, r#"{"a":"09"}"#, Ok(r#"{"a":"9.00","b":null}"#)),
        (&pair, r#"{"a":"09","b":null,"c":1}"#, Err("has no field c")),
        (maps, r#"{"map":{}}"#, Ok("{}")),
        (maps, r#"{"null":null}"#, Ok("null")),
        (maps, r#"{"a":{}}"#, Ok(r#"{"a":{}}"#)),
        // Java would store another value.
        (r#""int""#, "16777217.0", Ok("16777217")),
        (r#""bytes""#, r#""€""#, Err("expected bytes")),
        (r#""float""#, "1e39", Err("expected float")),
    ] {
        let codec = Codec::new(Format::Avro, schema, References::default()).unwrap();
        let record = codec.encode_standard_text(json).map(Encoded::with_prefix);
        let decode = |record: Vec<u8>| codec.decode_text(&record, None, LogicalTypes::Underlying).unwrap().json;
        match expected {
            Ok(text) => assert_eq!(decode(record.unwrap()), text, "{json}"),
            Err(cause) => assert_fails(record, cause),
        }
    }
}

#[test]
#[ignore = "needs Apache Avro"]
fn apache_avro_stores_the_same_records() {
    let cases = Vec::from_iter((0..20_000 * rounds()).map(|seed| {
        let mut generator = Generator { rng: Rng::with_seed(seed), names: 0 };
        let schema = generator.schema(3);
        [schema.to_string(), generator.value(&schema).to_string()]
    }));
    let java = java_outcomes("AvroRecords", &cases);
    assert_eq!(java.len(), cases.len());

    let mut differences = Vec::new();
    let mut reinterpreted = 0;
    for ([schema, json], java) in cases.iter().zip(&java) {
        let codec = Codec::new(Format::Avro, schema, References::default()).unwrap();
        let hex = |encoded: Encoded<'_>| {
            Vec::from_iter(encoded.with_prefix().iter().map(|byte| format!("{byte:02x}"))).concat()
        };
        let [own, actual] = [codec.encode_text(json), codec.encode_standard_text(json)].map(|it| it.map(hex));

        let is_right = match &actual {
            _ if java == "rejected" => actual.as_ref().ok() == own.as_ref().ok(),
            Ok(hex) => hex == java,
            Err(error) => json.contains(r#""1.5""#) && error.to_string().contains("as a JSON number"),
        };
        differences.extend((!is_right).then(|| format!("{schema}\n{json}\nJava: {java}\nMilena: {actual:?}")));
        reinterpreted += usize::from(own.is_ok() && actual.is_ok() && own.ok() != actual.ok());
    }

    differences.sort_by_key(String::len);
    assert!(
        differences.is_empty(),
        "{} differences:\n{}",
        differences.len(),
        differences[..differences.len().min(5)].join("\n\n")
    );
    let rejected = java.iter().filter(|line| *line == "rejected").count();
    assert!(
        reinterpreted > cases.len() / 50 && (cases.len() / 20..cases.len() / 2).contains(&rejected),
        "{reinterpreted} {rejected}"
    );
}

/// The lines that a class of `compat/avro` prints for these pairs.
pub(crate) fn java_outcomes(class: &str, pairs: &[[String; 2]]) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let classes = format!("{}/*:.", Tool::Avro.find().unwrap().display());
    let run = |program: &str, args: &[&str]| {
        let output = Command::new(program).current_dir(&dir).args(["-cp", &classes]).args(args).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let source = cache::repository().join(format!("compat/avro/{class}.java"));
    std::fs::write(dir.path().join("pairs"), pairs.as_flattened().join("\n")).unwrap();
    run("javac", &["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-d", ".", source.to_str().unwrap()]);
    let printed = run("java", &["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", class, "pairs"]);
    printed.lines().map(str::to_owned).collect()
}

/// Makes schemas, and records that are mostly in Avro's form. It avoids the values that Java changes or skips.
struct Generator {
    rng: Rng,
    names: u32,
}

impl Generator {
    fn pick(&mut self, list: &str) -> Value {
        self.rng.choice(serde_json::from_str::<Vec<Value>>(list).unwrap()).unwrap()
    }

    fn schema(&mut self, depth: u32) -> Value {
        self.names += 1;
        let name = format!("{}N{}", if self.rng.bool() { "a.b." } else { "c." }, self.names);
        match self.rng.u32(..if depth == 0 { 7 } else { 16 }) {
            0 | 1 => {
                json!({ "type": self.pick(r#"["null", "boolean", "int", "long", "float", "double", "bytes", "string"]"#) })
            }
            2 => serde_json::from_str(DECIMAL).unwrap(),
            3 => {
                json!({ "type": "fixed", "name": name, "size": 2, "logicalType": "decimal", "precision": 4, "scale": 2 })
            }
            4 => json!({ "type": "long", "logicalType": "timestamp-millis" }),
            5 => json!({ "type": "enum", "name": name, "symbols": ["A", "B"] }),
            6 => json!({ "type": self.pick(r#"["float", "double"]"#) }),
            7 => json!({ "type": "array", "items": self.schema(depth - 1) }),
            8 | 9 => json!({ "type": "map", "values": self.schema(depth - 1) }),
            10..=12 => {
                let field = |at| json!({ "name": format!("f{at}"), "aliases": [format!("g{at}")], "type": self.schema(depth - 1) });
                json!({ "type": "record", "name": name, "fields": Vec::from_iter((0..2).map(field)) })
            }
            _ => {
                let mut branches = vec![json!({ "type": "null" }), self.schema(depth - 1), self.schema(0)];
                branches.truncate(self.rng.usize(2..4));
                branches.retain(Value::is_object);
                branches.sort_by_key(tag);
                branches.dedup_by_key(|branch| tag(branch));
                self.rng.shuffle(&mut branches);
                branches.into()
            }
        }
    }

    fn value(&mut self, schema: &Value) -> Value {
        let is_odd = self.rng.u32(..8) == 0;
        if let Some(branches) = schema.as_array() {
            let branch = self.rng.choice(branches).unwrap();
            let value = self.value(branch);
            // Java would skip what follows a tag in a bare map.
            let is_bare = if value.is_null() { !is_odd } else { is_odd && branch["type"] != "map" };
            return if is_bare { value } else { json!({ tag(branch): value }) };
        }

        match schema["type"].as_str().unwrap() {
            "null" => Value::Null,
            "boolean" => self.rng.bool().into(),
            "int" | "long" if is_odd => self.pick(r#"["1970-01-01T00:00:01Z", "7", 1.5]"#),
            "int" | "long" => self.pick("[0, -1, 12.0, 1e3, 2147483647, 2147483648, -9007199254740993]"),
            "float" | "double" => {
                self.pick(r#"[0.1, -0.0, 7, 1234567.89, 9007199254740993, 1e-46, "NaN", "INF", "-Infinity", "1"]"#)
            }
            "bytes" | "fixed" if is_odd => self.pick("[12.3, 7]"),
            "bytes" | "fixed" | "string" => {
                self.pick(r#"["09", "-1", ".5", "5", "1e2", "1.5", "", "\u0000\u00ff", "\u00e91"]"#)
            }
            "enum" => self.pick(r#"["A", "B", "B", "C"]"#),
            "array" => (0..self.rng.u32(..3)).map(|_| self.value(&schema["items"])).collect(),
            "map" => {
                ["map", "a"][..self.rng.usize(..3)].iter().map(|key| (*key, self.value(&schema["values"]))).collect()
            }
            _ => {
                let mut fields = Vec::from_iter(schema["fields"].as_array().unwrap().iter().skip(usize::from(is_odd)));
                self.rng.shuffle(&mut fields);
                let field = |field: &Value| {
                    let name = if self.rng.u32(..8) == 0 { &field["aliases"][0] } else { &field["name"] };
                    (name.as_str().unwrap().to_owned(), self.value(&field["type"]))
                };
                Map::from_iter(fields.into_iter().map(field)).into()
            }
        }
    }
}

fn tag(branch: &Value) -> String {
    branch.get("name").unwrap_or(&branch["type"]).as_str().unwrap().to_owned()
}
