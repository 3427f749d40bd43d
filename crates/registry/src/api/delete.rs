//! Deletes versions, subjects and contexts.

use std::collections::BTreeSet;

use super::Call;
use crate::error::{ApiError, Code, Result};
use crate::json;
use crate::request::Selector;
use crate::rights::Action;
use crate::state::{Changes, Entry};
use crate::subject::qualify;

impl Call<'_> {
    pub(super) fn delete_subject(&self, subject: &str, changes: &mut Changes<'_>) -> Result<String> {
        self.authorize(Action::Delete, subject)?;
        let (live, deleted): (Vec<_>, Vec<_>) = self.state.versions(subject).partition(Entry::is_live);
        if live.is_empty() && deleted.is_empty() {
            return Err(ApiError::no_subject(subject));
        }
        self.check_writable(subject)?;
        let name = format!("Subject '{subject}'");
        let entries = match (self.request.flag("permanent"), live.is_empty()) {
            (false, true) => return Err(already_soft_deleted(Code::SubjectSoftDeleted, &name)),
            (true, false) => return Err(not_soft_deleted(Code::SubjectNotSoftDeleted, &name)),
            (false, false) => {
                self.check_unreferenced(&live)?;
                changes.soft_delete_subject(subject);
                live
            }
            (true, true) => {
                self.hard_delete(subject, &deleted, changes)?;
                deleted
            }
        };
        Ok(json::array(&mut entries.iter().map(|entry| entry.version.number.to_string())))
    }

    pub(super) fn delete_version(
        &self,
        subject: &str,
        selector: Selector,
        changes: &mut Changes<'_>,
    ) -> Result<String> {
        self.authorize(Action::Delete, subject)?;
        let is_permanent = self.request.flag("permanent");
        let found = match selector {
            Selector::Latest if is_permanent => self.state.versions(subject).next_back(),
            Selector::Latest => self.state.latest(subject),
            Selector::Number(number) => self.state.version(subject, number),
        };
        let entry = found.ok_or_else(|| self.not_found(subject, selector, true))?;
        self.check_writable(subject)?;
        let name = format!("Subject '{subject}' Version {}", entry.version.number);
        match (is_permanent, entry.version.is_deleted) {
            (false, true) => return Err(already_soft_deleted(Code::VersionSoftDeleted, &name)),
            (true, false) => return Err(not_soft_deleted(Code::VersionNotSoftDeleted, &name)),
            (false, false) => {
                self.check_unreferenced(&[entry])?;
                changes.soft_delete_version(entry);
            }
            (true, true) => self.hard_delete(subject, &[entry], changes)?,
        }
        Ok(entry.version.number.to_string())
    }

    fn hard_delete(&self, subject: &str, entries: &[Entry<'_>], changes: &mut Changes<'_>) -> Result<()> {
        self.check_unreferenced(entries)?;
        changes.hard_delete(entries);
        if self.state.versions(subject).count() == entries.len() {
            changes.set_config(subject, None)?;
            changes.set_mode(subject, None);
        }
        Ok(())
    }

    /// Checks that `entries` can take the next step of deletion together. A soft-deleted referrer blocks only the hard
    /// one, because its id still resolves.
    pub(super) fn check_unreferenced(&self, entries: &[Entry<'_>]) -> Result<()> {
        let keys: BTreeSet<_> = entries.iter().map(Entry::key).collect();
        for entry in entries {
            let mut others = self.state.referrers(*entry).filter(|referrer| !keys.contains(&referrer.key()));
            if let Some(referrer) = others.find(|referrer| referrer.is_live() || !entry.is_live()) {
                let (subject, number) = entry.key();
                let kind = if referrer.is_live() { "schema" } else { "soft-deleted schema" };
                return Err(Code::Referenced.error(format!(
                    "One or more references exist to version {number} of subject '{subject}', such as in the {kind} with id {}.",
                    referrer.schema().id
                )));
            }
        }
        Ok(())
    }

    pub(super) fn delete_context(&self, changes: &mut Changes<'_>) -> Result<String> {
        let context = self.request.context();
        let scope = qualify(context, "");
        self.authorize(Action::AlterConfig, &scope)?;
        if !self.state.versions_in_scope(&scope).is_empty() {
            return Err(Code::ContextNotEmpty
                .error(format!("Context '{context}' is not empty. Delete its subjects permanently first.")));
        }
        self.check_writable(&scope)?;
        changes.remove_context(context);
        Ok(String::new())
    }
}

fn already_soft_deleted(code: Code, name: &str) -> ApiError {
    code.error(format!("{name} was soft deleted. Set permanent=true to delete it permanently."))
}

fn not_soft_deleted(code: Code, name: &str) -> ApiError {
    code.error(format!("{name} was not deleted first. Delete it without permanent=true, and then with it."))
}
