//! Lists of subjects, schemas, contexts and associations.

use super::Call;
use super::access::REGISTRY;
use crate::error::{Code, Result};
use crate::json::{self, Object, Writer, quote};
use crate::rights::Action;
use crate::state::Entry;
use crate::subject::{DEFAULT_CONTEXT, WILDCARD, context_of, qualify, split_subject};

/// The most entries in a response of `/schemas`.
const MAX_SCHEMAS: usize = 1000;
/// A small memory limit lowers it.
const MAX_SCHEMAS_MIB: usize = 32;
/// With `format`, this many schemas are printed before the list is built again.
const MAX_PENDING_TEXTS: usize = 16;

impl<'a> Call<'a> {
    /// The array of the items that `offset` and `limit` select.
    pub(super) fn page(&self, items: &mut dyn Iterator<Item = String>) -> Result<String> {
        let items = items.skip(self.request.count("offset")?.unwrap_or(0));
        Ok(json::array(&mut items.take(self.request.count("limit")?.unwrap_or(usize::MAX))))
    }

    /// Selects the live versions, or all with `deleted`.
    pub(super) fn visible(&self) -> fn(&Entry<'a>) -> bool {
        if self.request.flag("deleted") { |_| true } else { Entry::is_live }
    }

    /// The `subjects` that match `subjectPrefix` and allow `action`.
    fn matching(&self, subjects: &mut dyn Iterator<Item = &'a str>, action: Action) -> Vec<&'a str> {
        let default = if self.request.context.is_some() { "" } else { WILDCARD };
        let prefix = self.request.parameter("subjectPrefix").unwrap_or(default);
        let qualified = qualify(self.request.context(), prefix);
        let matches = |subject: &str| match prefix.strip_prefix(WILDCARD) {
            Some(start) => split_subject(subject).1.starts_with(start),
            None => subject.starts_with(&qualified) && context_of(subject) == context_of(&qualified),
        };
        subjects.filter(|subject| matches(subject) && self.allows(action, subject)).collect()
    }

    pub(super) fn list_subjects(&self) -> Result<String> {
        let mut subjects = self.matching(&mut self.state.subjects_from(""), Action::List);
        if self.request.flag("deletedOnly") {
            subjects.retain(|subject| self.state.latest(subject).is_none());
        } else if !self.request.flag("deleted") {
            subjects.retain(|subject| self.state.latest(subject).is_some());
        }
        // Not in Confluent's API. Without it, an export cannot find aliases.
        if self.request.flag("configured") {
            subjects.extend(self.matching(&mut self.state.configured_subjects(), Action::List));
            subjects.sort_unstable();
            subjects.dedup();
        }
        self.page(&mut subjects.into_iter().map(quote))
    }

    pub(super) fn list_schemas(&self) -> Result<String> {
        let is_visible = self.visible();
        let is_latest_only = self.request.flag("latestOnly");
        let mut entries = Vec::new();
        for subject in self.matching(&mut self.state.subjects_from(""), Action::Read) {
            let mut versions = self.state.versions(subject).filter(is_visible);
            if is_latest_only {
                entries.extend(versions.next_back());
            } else {
                entries.extend(versions);
            }
        }
        let limit = self.request.count("limit")?.unwrap_or(MAX_SCHEMAS).min(MAX_SCHEMAS);
        let page = entries.into_iter().skip(self.request.count("offset")?.unwrap_or(0)).take(limit);
        let mut items = Vec::new();
        let mut bytes = 0;
        let max_mib = MAX_SCHEMAS_MIB.min(self.work.borrow().memory.max_schema_bytes() >> 20);
        for entry in page {
            let item = match self.render(entry) {
                Err(_) if (1..MAX_PENDING_TEXTS).contains(&self.work.borrow().pending()) => continue,
                item => item?,
            };
            bytes += item.len();
            if bytes > max_mib << 20 && !items.is_empty() {
                let message = format!("The response exceeds {max_mib} MiB. Use limit={}.", items.len());
                return Err(Code::TooLarge.error(message));
            }
            items.push(item);
        }
        Ok(json::array(&mut items.into_iter()))
    }

    pub(super) fn list_contexts(&self) -> Result<String> {
        let sees_all = self.allows(Action::ReadConfig, REGISTRY);
        let sees = |context| {
            sees_all
                || self.state.subjects_from(&qualify(context, "")).any(|subject| self.allows(Action::List, subject))
        };
        let others = self.state.contexts().filter(|&context| context != DEFAULT_CONTEXT && sees(context));
        self.page(&mut std::iter::once(DEFAULT_CONTEXT).chain(others).map(quote))
    }

    /// Needs no right: every serializer starts with it, and fails at a 403.
    pub(super) fn list_associations(&self, namespace: &str, resource: &str) -> Result<String> {
        let matches = |association: &&Object| {
            let has = |name: &str, value: &str| association.get(name).is_some_and(|field| field == value);
            let passes = |name| {
                self.request.parameter(name).is_none() || self.request.parameters(name).any(|value| has(name, value))
            };
            has("resourceName", resource)
                && (namespace == "-" || has("resourceNamespace", namespace))
                && passes("resourceType")
                && passes("associationType")
        };
        self.page(&mut self.state.associations().filter(matches).map(|fields| Writer::new().fields(fields).finish()))
    }
}
