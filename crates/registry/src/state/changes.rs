//! Builds the records of a write, such that every compaction of the log replays to the same state.

use std::collections::BTreeSet;

use super::{Entry, State};
use crate::error::{Code, Result};
use crate::json::{Object, Writer};
use crate::record::{Key, Record};
use crate::schema::{Guid, Schema};
use crate::settings::Mode;
use crate::subject::{DEFAULT_CONTEXT, context_of};

/// Kafka's default limit of a batch, less some space for its header and the other records of a write.
const MAX_RECORD_BYTES: usize = (1 << 20) - 1024;
/// How many of the ids that another registry hard-deleted a write reserves per context, highest first.
const MAX_RESERVATIONS: usize = 100;
/// The ids that each context skips after a forced promotion. After a drill, the source knows nothing of the ids that were
/// given out here, and must never reach them.
const SKIPPED_IDS: i32 = 100_000;
/// Stands for the unknown schema of a skipped id.
const NO_GUID: &str = "00000000-0000-0000-0000-000000000000";

/// A forced promotion of the topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Failover {
    /// Its leader epoch.
    pub epoch: i32,
    /// Its number, from 1. Each number since the last one in the topic may be a drill, whose schemas are gone.
    pub number: i32,
}

/// The records of one write, which are appended as one batch.
pub(crate) struct Changes<'a> {
    state: &'a State,
    records: Vec<Record>,
}

impl<'a> Changes<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        Self { state, records: Vec::new() }
    }

    pub(crate) fn finish(mut self) -> Vec<Record> {
        if !self.records.is_empty() {
            for (name, context) in &self.state.contexts {
                for (id, guid) in context.unreserved.iter().rev().take(MAX_RESERVATIONS) {
                    self.retire(name, *id, *guid);
                }
            }
        }
        self.records
    }

    /// `extra` are further fields of its record.
    pub(crate) fn add_version(&mut self, subject: &str, number: i32, schema: &Schema, extra: &Object) -> Result<()> {
        let context = context_of(subject);
        if context != DEFAULT_CONTEXT && !self.is_declared(context) {
            let value = Writer::new().string("tenant", "default").string("context", context);
            self.push(&Key::Context(context.into()), Some(value));
        }
        self.push(
            &Key::Schema(subject.into(), number),
            Some(version_value(subject, number, schema, false).fields(extra)),
        );
        self.check_size("schema")
    }

    pub(crate) fn soft_delete_version(&mut self, entry: Entry<'_>) {
        self.remove_shadowed(&[entry]);
        let (subject, number) = entry.key();
        let mut value = version_value(subject, number, entry.schema(), true);
        if let Some(unknown) = entry.version.unknown_fields() {
            value = value.fields(&unknown.0);
        }
        self.push(&Key::Schema(subject.into(), number), Some(value));
    }

    pub(crate) fn soft_delete_subject(&mut self, subject: &str) {
        // The record replaces the subject's previous one, so it must also cover the versions that are already deleted.
        let Some(last) = self.state.versions(subject).next_back() else { return };
        self.remove_shadowed(&[last]);
        let value = Writer::new().subject(subject).json("version", &last.version.number);
        self.push(&Key::DeleteSubject(subject.into()), Some(value));
    }

    /// Removes `entries`, and reserves the ids that no other version has.
    pub(crate) fn hard_delete(&mut self, entries: &[Entry<'_>]) {
        let keys: BTreeSet<_> = entries.iter().map(Entry::key).collect();
        let mut seen = BTreeSet::new();
        for entry in entries {
            let context = context_of(entry.subject);
            let id = entry.schema().id;
            if seen.insert((context, id)) && self.state.usages(context, id).all(|usage| keys.contains(&usage.key())) {
                self.retire(context, id, entry.schema().guid());
            }
        }
        self.remove_versions(entries);
    }

    /// Removes versions whose ids are reserved or stay in use.
    pub(crate) fn remove_versions(&mut self, entries: &[Entry<'_>]) {
        self.remove_shadowed(entries);
        for entry in entries {
            self.push(&Key::Schema(entry.subject.into(), entry.version.number), None);
        }
    }

    /// Removes the soft-deleted `entries` of a scope before an import. `CLEAR_SUBJECT` alone is not enough: it finds
    /// them live once compaction has removed the `DELETE_SUBJECT` before it.
    pub(crate) fn clear(&mut self, scope: &str, entries: &[Entry<'_>]) {
        self.hard_delete(entries);
        self.push(&Key::ClearSubject(scope.into()), Some(Writer::new().subject(scope)));
    }

    pub(crate) fn set_config(&mut self, scope: &str, config: Option<&Object>) -> Result<()> {
        if self.state.own_config(scope) != config {
            self.push(&Key::Config(scope.into()), config.map(|config| Writer::new().subject(scope).fields(config)));
        }
        self.check_size("config")
    }

    pub(crate) fn set_mode(&mut self, scope: &str, mode: Option<Mode>) {
        if self.state.own_mode(scope) != mode {
            let value = mode.map(|mode| Writer::new().subject(scope).string("mode", mode.name()));
            self.push(&Key::Mode(scope.into()), value);
        }
    }

    pub(crate) fn remove_context(&mut self, context: &str) {
        if self.is_declared(context) {
            self.push(&Key::Context(context.into()), None);
        }
    }

    /// Skips ids, once for a forced promotion: a copied record may name a schema that was not copied.
    pub(crate) fn skip_ids(mut self, Failover { epoch, number }: Failover) -> Vec<Record> {
        if self.state.failover_epoch != Some(epoch) {
            let skipped = SKIPPED_IDS.saturating_mul(number.saturating_sub(self.state.failover_number).max(1));
            for context in self.state.contexts.keys().filter(|context| self.state.max_id(context) < i32::MAX) {
                let last = self.state.max_id(context).saturating_add(skipped);
                self.push(&Key::RetiredId(context.clone(), last), Some(Writer::new().string("guid", NO_GUID)));
            }
            let floor = self.state.id_floor.saturating_add(skipped);
            let value = Writer::new().json("epoch", &epoch).json("floor", &floor).json("number", &number);
            self.push(&Key::Failover, Some(value));
        }
        self.records
    }

    fn is_declared(&self, context: &str) -> bool {
        self.state.contexts.get(context).is_some_and(|context| context.is_declared)
    }

    fn retire(&mut self, context: &str, id: i32, guid: Guid) {
        self.push(&Key::RetiredId(context.into(), id), Some(Writer::new().string("guid", &guid.to_string())));
    }

    /// Removes the shadowed versions that could return when the records of `entries` or their subjects are replaced.
    fn remove_shadowed(&mut self, entries: &[Entry<'_>]) {
        for ((subject, number), id) in &self.state.shadowed {
            let is_related = |entry: &Entry<'_>| entry.schema().id == *id || entry.subject == subject;
            if entries.iter().any(is_related) && self.state.version(subject, *number).is_none() {
                self.push(&Key::Schema(subject.clone(), *number), None);
            }
        }
    }

    fn push(&mut self, key: &Key, value: Option<Writer>) {
        let key = key.encode();
        for spelling in self.state.spellings.get(&key).into_iter().flatten() {
            self.records.push(Record { key: spelling.clone(), value: None });
        }
        self.records.push(Record { key, value: value.map(|value| value.finish().into_bytes()) });
    }

    fn check_size(&self, kind: &str) -> Result<()> {
        let bytes = self.records.last().map_or(0, |last| last.key.len() + last.value.as_ref().map_or(0, Vec::len));
        if bytes <= MAX_RECORD_BYTES {
            return Ok(());
        }
        let cause = format!("its record has {bytes} bytes, and the limit is {MAX_RECORD_BYTES}");
        Err(Code::TooLarge.error(format!("The {kind} is too large: {cause}.")))
    }
}

fn version_value(subject: &str, number: i32, schema: &Schema, is_deleted: bool) -> Writer {
    let head = Writer::new().subject(subject).json("version", &number).json("id", &schema.id);
    schema.write(head, schema.text()).json("deleted", &is_deleted)
}
