//! Normalises responses so that they compare across servers and runs. Ids, addresses, timestamps and error messages
//! become placeholders, error codes get their names, and record sets become lists of batches.

use std::collections::HashMap;
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use crate::batch::Stored;

const ERRORS: &str = include_str!("../../data/errors.tsv");
const ZERO_UUID: &str = "AAAAAAAAAAAAAAAAAAAAAA";

static ERROR_NAMES: LazyLock<HashMap<i64, &str>> = LazyLock::new(|| {
    let rows = ERRORS.lines().filter_map(|line| line.split_once('\t'));
    rows.filter_map(|(code, name)| Some((code.parse().ok()?, name))).collect()
});

/// Server and case properties, and the placeholders assigned so far.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// Replaced by `R` in every string.
    pub(super) prefix: String,
    /// Timestamps near this one are written as `T0+n`.
    pub(super) t0: i64,
    pub(super) cluster: String,
    pub(super) host: String,
    pub(super) port: i64,
    pub(super) node: i64,
    /// Names of the topics that the case has seen, by topic id.
    pub(super) topics: HashMap<String, String>,
    pub(super) uuids: Vec<String>,
    pub(super) sessions: Vec<i64>,
    pub(super) producers: Vec<i64>,
    pub(super) members: Vec<String>,
}

/// The 1-based position of `value` in the list. A new value is appended.
fn number<T: PartialEq + Clone>(list: &mut Vec<T>, value: &T) -> usize {
    if let Some(at) = list.iter().position(|v| v == value) {
        return at + 1;
    }
    list.push(value.clone());
    list.len()
}

/// `NAME(code)`.
pub(super) fn error(code: i64) -> String {
    format!("{}({code})", error_name(code))
}

/// Kafka's name of an error code.
#[must_use]
pub fn error_name(code: i64) -> &'static str {
    ERROR_NAMES.get(&code).unwrap_or(&"?")
}

impl Names {
    /// Normalises a response.
    pub(super) fn normal(&mut self, value: &Value) -> Value {
        self.walk("", value)
    }

    /// Formats a timestamp relative to `t0` if it is close to it.
    pub(super) fn time(&self, time: i64) -> Value {
        match time.wrapping_sub(self.t0) {
            near @ -100_000_000..=100_000_000 if near < 0 => format!("T0{near}").into(),
            near @ -100_000_000..=100_000_000 => format!("T0+{near}").into(),
            _ => time.into(),
        }
    }

    fn walk(&mut self, key: &str, value: &Value) -> Value {
        match value {
            Value::Object(object) => {
                let walked: Map<_, _> = object.iter().map(|(k, v)| (k.clone(), self.walk(k, v))).collect();
                Value::Object(walked)
            }
            Value::Array(all) => Value::Array(all.iter().map(|v| self.walk(key, v)).collect()),
            Value::Number(n) => n.as_i64().map_or(value.clone(), |n| self.number(key, n)),
            Value::String(text) => self.text(key, text),
            Value::Null if key == "records" => Value::Array(Vec::new()),
            other => other.clone(),
        }
    }

    fn number(&mut self, key: &str, n: i64) -> Value {
        match key {
            "errorCode" => error(n).into(),
            "nodeId" | "brokerId" | "leaderId" | "controllerId" if n == self.node => "<node>".into(),
            "port" if n == self.port => "<port>".into(),
            "sessionId" if n != 0 => format!("<session{}>", number(&mut self.sessions, &n)).into(),
            "producerId" if n != -1 => format!("<pid{}>", number(&mut self.producers, &n)).into(),
            "timestamp" | "baseTs" | "maxTs" | "ts" | "logAppendTimeMs" => self.time(n),
            _ => n.into(),
        }
    }

    fn text(&mut self, key: &str, text: &str) -> Value {
        match key {
            "errorMessage" | "batchIndexErrorMessage" if !text.is_empty() => "<set>".into(),
            "host" if text == self.host => "<host>".into(),
            "clusterId" if text == self.cluster => "<cluster>".into(),
            "topicId" => self.topic_id(text).into(),
            "memberId" | "leader" if !text.is_empty() => {
                format!("<member{}>", number(&mut self.members, &text.to_owned())).into()
            }
            "records" => brief(text),
            _ => self.own(text).into(),
        }
    }

    /// Replaces the case's prefix in a string.
    pub(super) fn own(&self, text: &str) -> String {
        if self.prefix.is_empty() { text.to_owned() } else { text.replace(&self.prefix, "R") }
    }

    fn topic_id(&mut self, id: &str) -> String {
        match self.topics.get(id) {
            _ if id == ZERO_UUID => id.to_owned(),
            Some(topic) => format!("<id:{}>", self.own(topic)),
            None => format!("<uuid{}>", number(&mut self.uuids, &id.to_owned())),
        }
    }
}

fn brief(records: &str) -> Value {
    let bytes = STANDARD.decode(records).unwrap_or_default();
    match Stored::split(&bytes) {
        Ok(batches) => batches.iter().map(Stored::brief).collect(),
        Err(error) => format!("{error:#}").into(),
    }
}
