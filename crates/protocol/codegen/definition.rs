//! Reads a message definition as Apache Kafka ships it, and brings it into the one form that the generator knows.
//!
//! Kafka's files say the same in several ways. In the normal form:
//!
//! - there are no comments, and no `about`;
//! - a field's name begins with a capital letter;
//! - each range of versions is cut to those in which its field can occur, and a field without any is left out;
//! - a common struct is written out wherever it is used;
//! - a default is a string, with a number in decimal, and is left out if it is the zero of its type.
//!
//! `cargo xtask import-protocol` shares this file, and stores the normal form.

use serde_json::{Map, Value};

/// An inclusive range of versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Range {
    pub(crate) lo: i16,
    pub(crate) hi: i16,
}

impl Range {
    /// Parses `3`, `3-5`, or `3+`, which ends at `newest`. Returns `None` for `none`.
    pub(crate) fn parse(text: &str, newest: i16) -> Option<Range> {
        let number = |text: &str| text.parse::<i16>().unwrap_or_else(|_| panic!("version `{text}`"));
        if text == "none" {
            return None;
        }
        if let Some(lo) = text.strip_suffix('+') {
            return Some(Range { lo: number(lo), hi: newest });
        }
        let (lo, hi) = text.split_once('-').unwrap_or((text, text));
        Some(Range { lo: number(lo), hi: number(hi) })
    }

    /// The intersection of both ranges.
    pub(crate) fn and(self, other: Range) -> Range {
        Range { lo: self.lo.max(other.lo), hi: self.hi.min(other.hi) }
    }

    /// As in the definitions: `3-5`, `3+` or `3`.
    pub(crate) fn text(self, newest: i16) -> String {
        match self {
            Range { lo, hi } if hi == newest => format!("{lo}+"),
            Range { lo, hi } if lo == hi => lo.to_string(),
            Range { lo, hi } => format!("{lo}-{hi}"),
        }
    }
}

/// The normal form of a definition. `None` for a message that Kafka has removed, which has no version left.
pub(crate) fn parse(text: &str) -> serde_json::Result<Option<Value>> {
    // A comment's line stays, so that an error has the right line number.
    let lines = text.lines().map(|line| if line.trim_start().starts_with("//") { "" } else { line });
    let json: Value = serde_json::from_str(&Vec::from_iter(lines).join("\n"))?;
    let Some(valid) = Range::parse(string(&json, "validVersions"), i16::MAX) else { return Ok(None) };

    let mut message = Map::new();
    copy_if_set(&json, &["apiKey", "type", "listeners", "name", "validVersions"], &mut message);
    if let Some(Value::Array(listeners)) = message.get_mut("listeners") {
        listeners.sort_by_key(Value::to_string);
    }

    let flexible = match Range::parse(string(&json, "flexibleVersions"), valid.hi) {
        Some(range) => format!("{}+", range.and(valid).lo),
        None => "none".to_owned(),
    };
    message.insert("flexibleVersions".into(), flexible.into());
    copy_if_set(&json, &["latestVersionUnstable"], &mut message);

    let scope = Scope { message: &json, valid };
    message.insert("fields".into(), scope.fields(&json, valid));
    Ok(Some(message.into()))
}

/// What all fields of a message share.
struct Scope<'a> {
    message: &'a Value,
    valid: Range,
}

impl Scope<'_> {
    /// The fields of a struct that occurs in the versions `reach`.
    fn fields(&self, owner: &Value, reach: Range) -> Value {
        let fields = owner["fields"].as_array().unwrap_or_else(|| panic!("no `fields` in {owner}"));
        fields.iter().filter_map(|field| self.field(field, reach)).collect()
    }

    fn field(&self, json: &Value, reach: Range) -> Option<Value> {
        // A tagged field may leave out `versions`.
        let key = if json.get("versions").is_some() { "versions" } else { "taggedVersions" };
        let versions = self.cut(string(json, key), reach)?;

        let mut name = string(json, "name").to_owned();
        name[..1].make_ascii_uppercase();
        let mut field = Map::new();
        field.insert("name".into(), name.into());
        field.insert("type".into(), string(json, "type").into());
        field.insert("versions".into(), versions.text(self.valid.hi).into());

        for key in ["nullableVersions", "taggedVersions"] {
            if let Some(range) = json[key].as_str().and_then(|text| self.cut(text, versions)) {
                field.insert(key.into(), range.text(self.valid.hi).into());
            }
        }
        copy_if_set(json, &["tag"], &mut field);
        if let Some(default) = default(&json["default"]) {
            field.insert("default".into(), default.into());
        }
        copy_if_set(json, &["mapKey", "ignorable", "entityType", "zeroCopy", "flexibleVersions"], &mut field);

        let struct_name = string(json, "type").trim_start_matches("[]");
        let mut common_structs = self.message["commonStructs"].as_array().into_iter().flatten();
        // Each use of a shared struct must have the same fields, whatever the versions of that use are.
        if let Some(common) = common_structs.find(|common| common["name"] == struct_name) {
            let reach = self.cut(string(common, "versions"), self.valid)?;
            field.insert("fields".into(), self.fields(common, reach));
        } else if json.get("fields").is_some() {
            let is_shared = count_uses(self.message, struct_name) > 1;
            field.insert("fields".into(), self.fields(json, if is_shared { self.valid } else { versions }));
        }
        Some(field.into())
    }

    /// The versions of `text` that are within `reach`, if there are any.
    fn cut(&self, text: &str, reach: Range) -> Option<Range> {
        let range = Range::parse(text, self.valid.hi)?.and(reach);
        (range.lo <= range.hi).then_some(range)
    }
}

fn default(json: &Value) -> Option<String> {
    let text = match json {
        Value::Null => return None,
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let hexadecimal = text.strip_prefix("0x").and_then(|digits| i64::from_str_radix(digits, 16).ok());
    let text = hexadecimal.map_or(text, |number| number.to_string());
    (!["", "0", "false"].contains(&&*text)).then_some(text)
}

/// Copies the keys that `from` has, unless they are `false`.
fn copy_if_set(from: &Value, keys: &[&str], to: &mut Map<String, Value>) {
    for &key in keys {
        if let Some(value) = from.get(key).filter(|value| **value != false) {
            to.insert(key.into(), value.clone());
        }
    }
}

/// How many fields below `owner` have a struct of this name written out.
fn count_uses(owner: &Value, struct_name: &str) -> usize {
    let fields = owner["fields"].as_array().into_iter().flatten().filter(|field| field.get("fields").is_some());
    let is_use = |field: &Value| string(field, "type").trim_start_matches("[]") == struct_name;
    fields.map(|field| usize::from(is_use(field)) + count_uses(field, struct_name)).sum()
}

/// The value of a required key.
pub(crate) fn string<'a>(json: &'a Value, key: &str) -> &'a str {
    json[key].as_str().unwrap_or_else(|| panic!("no `{key}` in {json}"))
}
