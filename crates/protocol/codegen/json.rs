//! Generates JSON conversion: one call per field, using Kafka's names.

use crate::codegen::schema::{Field, Message, Struct, Type};
use crate::codegen::{names, types};

/// Milena's own fields have tags from here on. The JSON leaves them out, so that a dump equals Kafka's.
const FIRST_OWN_TAG: u32 = 10_000;

/// `impl ToJson` of a message's structs.
pub(super) fn message(message: &Message) -> String {
    let module = names::snake(&message.name);
    let structs: String = kafka_structs(message).into_iter().map(implementation).collect();
    format!("mod {module} {{\nuse super::rt::*;\nuse crate::messages::{module}::*;\n{structs}}}\n")
}

fn kafka_fields(s: &Struct) -> impl Iterator<Item = &Field> {
    s.fields.iter().filter(|field| field.tag.is_none_or(|tag| tag < FIRST_OWN_TAG))
}

/// The root, and the structs that Kafka's fields lead to.
fn kafka_structs(message: &Message) -> Vec<&Struct> {
    let mut found = vec![message.root()];
    let mut unvisited = found.clone();
    while let Some(s) = unvisited.pop() {
        for field in kafka_fields(s) {
            let kind = if let Type::Array(element) = &field.kind { &**element } else { &field.kind };
            if let Type::Struct(name) = kind
                && !found.iter().any(|known| known.name == *name)
            {
                found.push(message.find(name));
                unvisited.push(message.find(name));
            }
        }
    }
    found
}

fn implementation(s: &Struct) -> String {
    let lifetime = if s.borrows { "<'_>" } else { "" };
    let mut out =
        format!("impl ToJson for {}{lifetime} {{\n#[inline]\nfn to_json(&self, v: i16) -> Value {{\n", s.name);
    out += "let mut m = Map::new();\n";
    for field in kafka_fields(s) {
        let line = format!("put(&mut m, \"{}\", &self.{}, v);\n", names::json(&field.name), names::field(&field.name));
        out += &conditional(s, field, line);
    }
    out + "Value::Object(m)\n}\n}\n"
}

/// Omits fields that the version lacks, and tagged fields at their default.
fn conditional(s: &Struct, field: &Field, line: String) -> String {
    let exists = types::within(field.versions, s.reach);
    let present = field.tag.map(|_| types::differs(field));
    match (exists, present) {
        (None, None) => line,
        (Some(condition), None) | (None, Some(condition)) => format!("if {condition} {{\n{line}}}\n"),
        (Some(exists), Some(present)) => format!("if {exists} && ({present}) {{\n{line}}}\n"),
    }
}
