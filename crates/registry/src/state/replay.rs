//! Applies records. Replay parses no schema and repeats none of the API's checks: compaction removes the records that
//! made a write valid.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Context, State, Usage, Version, position};
use crate::json::{Fields, Writer, wrong_type};
use crate::record::{Key, RecordError, required};
use crate::schema::{Content, Guid, Schema};
use crate::settings::Mode;
use crate::subject::context_of;

impl State {
    /// Applies the next record of the log.
    ///
    /// # Errors
    /// When the record is skipped. Replay can go on.
    pub fn apply(
        &mut self,
        offset: i64,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp_ms: i64,
    ) -> Result<(), RecordError> {
        let mut fields = Fields::parse(key)?;
        let keytype = fields.string("keytype")?.unwrap_or_default();
        if keytype == "ASSOC" {
            return self.apply_association(key, fields, value);
        }
        let expected_offset = fields.take("seq").and_then(|seq| seq.as_i64()).unwrap_or(offset);
        let Some(parsed) = Key::parse(&keytype, fields)? else { return Ok(()) };
        // A tombstone is never void: it repeats the key of the record that it removes.
        if let Some(value) = value.filter(|_| expected_offset != offset) {
            // In a copy of the topic with other offsets, the record was once valid.
            if let Key::Schema(subject, _) = &parsed {
                self.raise_max_id(context_of(subject), required(&mut Fields::parse(value)?, "id")?);
            }
            return Err(RecordError::Void(expected_offset));
        }
        self.track_spelling(&parsed, key, value.is_some());
        match value {
            Some(value) => self.apply_value(parsed, Fields::parse(value)?, timestamp_ms)?,
            None => self.apply_tombstone(parsed),
        }
        Ok(())
    }

    fn track_spelling(&mut self, key: &Key, spelling: &[u8], has_value: bool) {
        let canonical = key.encode();
        if canonical == spelling {
            return;
        }
        let mut spellings = self.spellings.remove(&canonical).unwrap_or_default();
        spellings.retain(|other| other != spelling);
        spellings.extend(has_value.then(|| spelling.to_vec()));
        if !spellings.is_empty() {
            self.spellings.insert(canonical, spellings);
        }
    }

    fn apply_association(&mut self, key: &[u8], mut fields: Fields, value: Option<&[u8]>) -> Result<(), RecordError> {
        let Some(value) = value else {
            self.associations.remove(key);
            return Ok(());
        };
        fields.0.extend(Fields::parse(value)?.0);
        fields.take("magic");
        fields.take("tenant");
        self.associations.insert(key.to_vec(), fields.remaining());
        Ok(())
    }

    fn apply_value(&mut self, key: Key, mut value: Fields, timestamp_ms: i64) -> Result<(), RecordError> {
        value.take("subject");
        match key {
            Key::Schema(subject, number) => self.apply_version(subject, number, value, timestamp_ms)?,
            Key::DeleteSubject(subject) => {
                let last = required(&mut value, "version")?;
                for version in self.subjects.get_mut(&*subject).into_iter().flatten() {
                    version.is_deleted |= version.number <= last;
                }
            }
            Key::ClearSubject(scope) => self.clear(&scope),
            Key::Config(scope) => {
                self.configs.insert(scope, value.remaining());
            }
            Key::Mode(scope) => {
                self.modes.insert(scope, Mode::parse(&value.string("mode")?.unwrap_or_default())?);
            }
            Key::Context(context) => self.context_mut(&context).is_declared = true,
            Key::RetiredId(context, id) => {
                self.raise_max_id(&context, id);
                let context = self.context_mut(&context);
                let guid = value.string("guid")?.as_deref().and_then(Guid::parse);
                context.retired.insert(id, guid.ok_or_else(|| wrong_type("guid", "a UUID"))?);
                context.unreserved.remove(&id);
            }
            Key::Failover => {
                self.id_floor = required(&mut value, "floor")?;
                self.failover_epoch = Some(required(&mut value, "epoch")?);
                self.failover_number = required(&mut value, "number").unwrap_or(0);
            }
        }
        Ok(())
    }

    fn apply_tombstone(&mut self, key: Key) {
        match key {
            Key::Schema(subject, number) => {
                self.remove(&subject, number);
                self.shadowed.remove(&(subject, number));
            }
            Key::Config(scope) => {
                self.configs.remove(&scope);
            }
            Key::Mode(scope) => {
                self.modes.remove(&scope);
            }
            Key::Context(context) => self.context_mut(&context).is_declared = false,
            Key::DeleteSubject(_) | Key::ClearSubject(_) | Key::RetiredId(..) | Key::Failover => {}
        }
    }

    fn apply_version(
        &mut self,
        subject: String,
        number: i32,
        mut value: Fields,
        timestamp_ms: i64,
    ) -> Result<(), RecordError> {
        // Even if the rest is unreadable, records in other topics may carry this id.
        let id = required(&mut value, "id")?;
        let is_new = self.raise_max_id(context_of(&subject), id);

        let schema = Schema::new(context_of(&subject), id, Content::take(&mut value)?);
        let is_deleted = value.boolean("deleted")?.unwrap_or(false);
        let known = if is_new { None } else { self.schema_by_id(context_of(&subject), id) };
        let schema = match known {
            None => Arc::new(schema),
            Some(known) if known.text() == schema.text() => Arc::clone(known),
            Some(_) => {
                self.shadowed.insert((subject, number), id);
                return Err(RecordError::IdConflict(id));
            }
        };
        value.take("version");
        let unknown = value.remaining();
        let unknown_fields = (!unknown.is_empty()).then(|| Box::new(Writer::new().fields(&unknown).finish().into()));
        self.remove(&subject, number);
        self.insert(&subject, Version { number, is_deleted, timestamp_ms, schema, unknown_fields });
        self.shadowed.remove(&(subject, number));
        Ok(())
    }

    /// Forgets the soft-deleted versions of a scope.
    fn clear(&mut self, scope: &str) {
        let deleted = self.versions_in_scope(scope).into_iter().filter(|entry| !entry.is_live());
        let deleted: Vec<_> =
            deleted.map(|entry| (entry.subject.to_owned(), entry.version.number, entry.schema().id)).collect();
        for (subject, number, id) in deleted {
            self.remove(&subject, number);
            self.shadowed.insert((subject, number), id);
        }
    }

    /// Returns whether `id` is higher than all before it.
    fn raise_max_id(&mut self, context: &str, id: i32) -> bool {
        let context = self.context_mut(context);
        let is_highest = id > context.max_id;
        context.max_id = context.max_id.max(id);
        is_highest
    }

    fn context_mut(&mut self, name: &str) -> &mut Context {
        self.contexts.entry(name.to_owned()).or_default()
    }

    fn insert(&mut self, subject: &str, version: Version) {
        let schema = Arc::clone(&version.schema);
        let slot = self.subjects.entry(subject.into());
        let usage = Usage { id: schema.id, subject: Arc::clone(slot.key()), version: version.number };
        let versions = slot.or_insert_with(|| VecDeque::with_capacity(1));
        versions.insert(position(versions, version.number).expect_err("the old version was removed"), version);

        for reference in schema.references() {
            self.referrers.entry((schema.target(reference), reference.version)).or_default().insert(usage.clone());
        }
        let context = self.context_mut(context_of(subject));
        context.usages.insert(usage);
        context.guids.insert((schema.guid().prefix(), schema.id));
        context.unreserved.remove(&schema.id);
    }

    fn remove(&mut self, subject: &str, number: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        let removed = position(versions, number).ok().and_then(|index| versions.remove(index));
        let Some(Version { schema, .. }) = removed else { return };
        if versions.is_empty() {
            self.subjects.remove(subject);
        }

        let usage = Usage { id: schema.id, subject: subject.into(), version: number };
        for reference in schema.references() {
            let target = (schema.target(reference), reference.version);
            if self.referrers.get_mut(&target).is_some_and(|usages| usages.remove(&usage) && usages.is_empty()) {
                self.referrers.remove(&target);
            }
        }
        let context = self.context_mut(context_of(subject));
        context.usages.remove(&usage);
        if context.usages_from(schema.id, Arc::default()).next().is_none() {
            context.guids.remove(&(schema.guid().prefix(), schema.id));
            if context.retired.get(&schema.id) != Some(&schema.guid()) {
                context.unreserved.insert(schema.id, schema.guid());
            }
        }
    }
}
