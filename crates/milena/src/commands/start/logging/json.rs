//! A log line as one flat JSON object.

use std::fmt::Debug;

use milena_config::secrets::redact;
use serde_json::{Value, json};
use tracing::Level;
use tracing::field::{Field, Visit};

pub(super) struct Line(Value);

impl Line {
    pub(super) fn new(level: Level, target: &str, message: &str) -> Self {
        let timestamp = format!("{:.6}", jiff::Timestamp::now());
        Self(json!({"timestamp": timestamp, "level": level.as_str(), "target": target, "message": message}))
    }

    pub(super) fn finish(self) -> String {
        format!("{}\n", self.0)
    }

    fn set(&mut self, field: &Field, value: Value) {
        match field.name() {
            name @ ("timestamp" | "level" | "target") => self.0[format!("field_{name}")] = value,
            name => self.0[name] = value,
        }
    }
}

impl Visit for Line {
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value.into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, redact(value).into());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}
