//! Reads schemas by id and by GUID.

use super::Call;
use super::render::subject_and_version;
use crate::error::{ApiError, Code, Result};
use crate::json::{Writer, quote};
use crate::rights::Action;
use crate::schema::Guid;
use crate::state::Entry;
use crate::subject::{DEFAULT_CONTEXT, context_of, qualify};

impl<'a> Call<'a> {
    /// A readable version with `id`. The parameter `subject` is a hint, not a filter.
    pub(super) fn find_id(&self, id: i32) -> Result<Entry<'a>> {
        let Some(hint) = self.request.parameter("subject") else {
            return self.find_in_context(self.request.context(), id);
        };
        let hint = qualify(self.request.context(), hint);
        let hint = self.state.follow_alias(&hint);
        if let Some(entry) = self.pick(&mut self.state.usages_in(&hint, id)) {
            return Ok(entry);
        }
        // Rights must not choose the context, or two callers would get different schemas for one record.
        let mut context = context_of(&hint);
        let namesakes = |context| self.state.usages_in(&qualify(context, &hint), id);
        if context == DEFAULT_CONTEXT {
            context = self.state.contexts().find(|&other| namesakes(other).next().is_some()).unwrap_or(context);
        }
        self.pick(&mut namesakes(context)).map_or_else(|| self.find_in_context(context, id), Ok)
    }

    fn find_in_context(&self, context: &str, id: i32) -> Result<Entry<'a>> {
        let found = self.pick(&mut self.state.usages(context, id));
        found.ok_or_else(|| unavailable(&id.to_string(), self.state.schema_by_id(context, id).is_some()))
    }

    /// The first readable version, preferably a live one.
    fn pick(&self, entries: &mut dyn Iterator<Item = Entry<'a>>) -> Option<Entry<'a>> {
        let mut readable = entries.filter(|entry| self.may_read(*entry));
        let first = readable.next()?;
        Some(if first.is_live() { first } else { readable.find(Entry::is_live).unwrap_or(first) })
    }

    pub(super) fn get_id(&self, id: i32) -> Result<String> {
        let entry = self.find_id(id)?;
        let mut writer = self.write_entry(subject_and_version(entry), entry)?;
        if self.request.flag("fetchMaxId") {
            writer = writer.json("maxId", &self.state.max_id(context_of(entry.subject)));
        }
        Ok(writer.finish())
    }

    fn listed_usages(&self, id: i32) -> Result<Vec<Entry<'a>>> {
        let usages = self.state.usages(context_of(self.find_id(id)?.subject), id);
        Ok(usages.filter(self.visible()).filter(|entry| self.allows(Action::List, entry.subject)).collect())
    }

    pub(super) fn list_id_subjects(&self, id: i32) -> Result<String> {
        let mut usages = self.listed_usages(id)?;
        usages.dedup_by_key(|entry| entry.subject);
        self.page(&mut usages.iter().map(|entry| quote(entry.subject)))
    }

    pub(super) fn list_id_versions(&self, id: i32) -> Result<String> {
        self.page(&mut self.listed_usages(id)?.into_iter().map(|entry| subject_and_version(entry).finish()))
    }

    /// A readable version for each id with this GUID: at least one.
    fn find_guid(&self, guid: Guid) -> Result<Vec<Entry<'a>>> {
        let mut entries = Vec::new();
        for context in self.state.contexts() {
            for schema in self.state.schemas_with_guid(context, guid) {
                entries.extend(self.pick(&mut self.state.usages(context, schema.id)));
            }
        }
        if entries.is_empty() {
            return Err(unavailable(&guid.to_string(), self.state.schema_by_guid(guid).is_some()));
        }
        Ok(entries)
    }

    pub(super) fn get_guid(&self, guid: Guid) -> Result<String> {
        Ok(self.write_entry(Writer::new(), self.find_guid(guid)?[0])?.finish())
    }

    pub(super) fn list_guid_ids(&self, guid: Guid) -> Result<String> {
        self.page(&mut self.find_guid(guid)?.into_iter().map(|entry| {
            Writer::new().string("context", context_of(entry.subject)).json("id", &entry.schema().id).finish()
        }))
    }
}

fn unavailable(name: &str, exists: bool) -> ApiError {
    if exists {
        Code::Forbidden.error(format!("Not authorized to read any subject of schema {name}."))
    } else {
        Code::NoSchema.error(format!("Schema {name} not found"))
    }
}
