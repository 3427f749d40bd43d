//! Chooses the versions and directions of a compatibility check.

use milena_schema::Policy;
use serde_json::Value;

use super::Call;
use crate::error::{ApiError, Code, Result};
use crate::json::{Fields, Writer};
use crate::request::Selector;
use crate::rights::Action;
use crate::schema::Schema;
use crate::state::Entry;

impl<'a> Call<'a> {
    pub(super) fn check(&self, subject: &str, selector: Option<Selector>) -> Result<String> {
        self.authorize(Action::Read, subject)?;
        let body = self.request.body()?;
        let selected = selector.and_then(|selector| self.select(subject, selector, false));
        if let (Some(Selector::Number(number)), None) = (selector, selected) {
            return Err(ApiError::no_version(number));
        }
        let is_verbose = self.request.flag("verbose");
        let messages = match self.check_body(subject, body, selected) {
            Err(error) if is_verbose && error.code == Code::InvalidSchema as u32 => vec![error.message],
            result => result?,
        };
        let mut writer = Writer::new().json("is_compatible", &messages.is_empty());
        if is_verbose {
            writer = writer.json("messages", &Value::from(messages));
        }
        Ok(writer.finish())
    }

    fn check_body(&self, subject: &str, mut body: Fields, selected: Option<Entry<'a>>) -> Result<Vec<String>> {
        let schema = self.candidate(subject, &mut body, false)?.schema();
        let versions = match selected {
            Some(entry) => Vec::from_iter(Some(entry).filter(self.in_group(subject, &schema))),
            None => self.predecessors(subject, &schema),
        };
        self.validate(subject, &schema)?;
        self.incompatibilities(subject, &schema, &versions)
    }

    /// Selects the versions that agree with `schema` in the metadata property that `compatibilityGroup` names.
    fn in_group(&self, subject: &str, schema: &Schema) -> impl Fn(&Entry<'a>) -> bool {
        let key = self.state.setting(subject, "compatibilityGroup").and_then(Value::as_str);
        let group = key.and_then(|key| schema.property(key));
        move |entry| key.is_none_or(|key| entry.schema().property(key) == group)
    }

    /// The versions that a new one must be compatible with, newest first.
    pub(super) fn predecessors(&self, subject: &str, schema: &Schema) -> Vec<Entry<'a>> {
        let count = if self.state.level(subject).is_transitive() { usize::MAX } else { 1 };
        self.state
            .versions(subject)
            .rev()
            .filter(Entry::is_live)
            .filter(self.in_group(subject, schema))
            .take(count)
            .collect()
    }

    /// The reasons against the first of `versions` that `new` is incompatible with.
    pub(super) fn incompatibilities(&self, subject: &str, new: &Schema, versions: &[Entry<'_>]) -> Result<Vec<String>> {
        let level = self.state.level(subject);
        if level.directions.is_empty() {
            return Ok(Vec::new());
        }
        let is_lenient = self.state.setting(subject, "compatibilityPolicy").is_some_and(|policy| policy == "LENIENT");
        let policy = if is_lenient { Policy::Lenient } else { Policy::Strict };
        let olds: Vec<_> = versions.iter().map(Entry::schema).collect();
        let Some((index, reasons)) = self.work.borrow_mut().compare(self.state, new, &olds, (level, policy))? else {
            return Ok(Vec::new());
        };
        let origin = format!(" ({} against version {})", level.name, versions[index].version.number);
        Ok(reasons.into_iter().map(|reason| reason + &origin).collect())
    }
}
