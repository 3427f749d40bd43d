//! A registry over a log in memory, and the scripts that drive it.

mod compaction;
mod failover;
mod limits;
mod records;
mod rights;
mod routes;
mod upgrade;
mod work;

use serde_json::{Value, json};

use crate::{AllRights, CONTENT_TYPE, Record, RecordError, Request, Response, Rights, State, handle};

/// `$NAME` in a script stands for the field `schema` with this text.
const SCHEMAS: [(&str, &str); 10] = [
    ("$INT", r#""int""#),
    ("$LONG", r#""long""#),
    ("$STRING", r#""string""#),
    ("$EMPTY", r#"{"type":"record","name":"R","fields":[]}"#),
    ("$OPTIONAL", r#"{"type":"record","name":"R","fields":[{"name":"age","type":"int","default":0}]}"#),
    ("$REQUIRED", r#"{"type":"record","name":"R","fields":[{"name":"age","type":"int"}]}"#),
    ("$BAD_DEFAULT", r#"{"type":"record","name":"R","fields":[{"name":"age","type":"int","default":null}]}"#),
    ("$ARRAY", r#"{"type":"array","items":"R"}"#),
    ("$INLINE", r#"{"type":"array","items":{"type":"record","name":"R","fields":[]}}"#),
    ("$PROTO", "syntax = \"proto3\";\n\nmessage M {\n  int32 a = 1;\n}\n"),
];

#[derive(Default)]
struct Registry {
    state: State,
    /// A record's index is its offset and its timestamp.
    log: Vec<Record>,
}

impl Registry {
    fn append(&mut self, record: Record) -> Result<(), RecordError> {
        let offset = self.log.len() as i64;
        let result = self.state.apply(offset, &record.key, record.value.as_deref(), offset);
        self.log.push(record);
        result
    }

    /// Sends `METHOD TARGET [BODY]`.
    fn send_as(&mut self, rights: &dyn Rights, line: &str) -> Response {
        let (method, rest) = line.split_once(' ').expect(line);
        let (target, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let (records, response) = match Request::parse(method, target, Some(CONTENT_TYPE), body.as_bytes()) {
            Ok(request) => handle(&self.state, &request, rights, "cluster"),
            Err(error) => return error.into(),
        };
        records.into_iter().for_each(|record| self.append(record).expect(line));
        response
    }

    fn send(&mut self, line: &str) -> Value {
        serde_json::from_str(&self.send_as(&AllRights, line).body).unwrap_or_default()
    }

    fn run(&mut self, script: &str) {
        self.run_as(&AllRights, script);
    }

    /// Runs lines of these forms:
    /// - `METHOD TARGET [BODY] [=> JSON]`: succeeds with at least these fields, and without those that are null.
    /// - `METHOD TARGET [BODY] => !CODE [PART OF THE MESSAGE]`: fails, and writes nothing.
    /// - `APPEND KEY VALUE`, `SKIP KEY VALUE`: another writer's record, which replay applies or skips.
    /// - `WROTE KEY VALUE`, `END`: the next record of the last request, or that it has no more.
    /// - `COMPACT`: restarts on the last value of each key.
    fn run_as(&mut self, rights: &dyn Rights, script: &str) {
        let mut unchecked = self.log.len();
        for line in expand(script).lines().map(str::trim).filter(|line| !line.is_empty()) {
            match line.split_once(' ').unwrap_or((line, "")) {
                ("APPEND", text) => self.append(parse_record(text)).expect(line),
                ("SKIP", text) => assert!(self.append(parse_record(text)).is_err(), "{line}"),
                ("WROTE", text) => {
                    assert_eq!(self.log.get(unchecked).map(show_record).as_deref(), Some(text));
                    unchecked += 1;
                }
                ("END", _) => assert_eq!(self.log.get(unchecked).map(show_record), None),
                ("COMPACT", _) => self.state = compaction::replay(&self.log, &mut || true),
                _ => {
                    unchecked = self.log.len();
                    let (request, expected) = line.split_once(" => ").unwrap_or((line, ""));
                    let response = self.send_as(rights, request);
                    assert!(is_expected(&response, expected), "{line:.500}\ngave {:.1000}", response.body);
                    assert!(response.status < 300 || self.log.len() == unchecked, "{line} wrote");
                }
            }
        }
    }
}

fn run(script: &str) -> Registry {
    let mut registry = Registry::default();
    registry.run(script);
    registry
}

/// Also replaces `$USES_R` by a reference to version 1 of the subject `r`.
fn expand(script: &str) -> String {
    let script = script.replace("$USES_R", r#""references":[{"name":"R","subject":"r","version":1}]"#);
    SCHEMAS.iter().fold(script, |script, (name, text)| script.replace(name, &format!("\"schema\":{}", json!(text))))
}

fn parse_record(text: &str) -> Record {
    let (key, value) = text.split_once(' ').expect(text);
    Record { key: key.into(), value: (value != "null").then(|| value.into()) }
}

fn show_record(record: &Record) -> String {
    [&record.key[..], record.value.as_deref().unwrap_or(b"null")].map(String::from_utf8_lossy).join(" ")
}

fn is_expected(response: &Response, expected: &str) -> bool {
    let body: Value = serde_json::from_str(&response.body).unwrap_or_else(|_| json!(response.body));
    let Some(error) = expected.strip_prefix('!') else {
        return response.status < 300
            && (expected.is_empty() || contains(&body, &serde_json::from_str(expected).expect(expected)));
    };
    let (code, part) = error.split_once(' ').unwrap_or((error, ""));
    code[..3].parse() == Ok(response.status)
        && body["error_code"].as_u64() == code.parse().ok()
        && body["message"].as_str().is_some_and(|message| message.contains(part))
}

fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(name, field)| contains(&actual[name], field)),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len() && actual.iter().zip(expected).all(|(one, other)| contains(one, other))
        }
        _ => actual == expected,
    }
}
