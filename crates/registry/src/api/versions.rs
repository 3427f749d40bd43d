//! Reads the versions of a subject.

use super::Call;
use crate::error::{ApiError, Code, Result};
use crate::request::Selector;
use crate::rights::Action;
use crate::state::Entry;

impl<'a> Call<'a> {
    /// `latest` is a soft-deleted version only if the subject has no other.
    pub(super) fn select(&self, subject: &str, selector: Selector, with_deleted: bool) -> Option<Entry<'a>> {
        let found = match selector {
            Selector::Latest => self.state.latest(subject).or_else(|| self.state.versions(subject).next_back()),
            Selector::Number(number) => self.state.version(subject, number),
        };
        found.filter(|entry| with_deleted || entry.is_live())
    }

    /// The error for a version that [`Self::select`] does not find.
    pub(super) fn not_found(&self, subject: &str, selector: Selector, with_deleted: bool) -> ApiError {
        match (selector, self.select(subject, Selector::Latest, with_deleted)) {
            (Selector::Number(number), Some(_)) => ApiError::no_version(number),
            _ => ApiError::no_subject(subject),
        }
    }

    /// Checks that the caller may read all of `subject`, and that it exists.
    pub(super) fn check_subject(&self, subject: &str) -> Result<()> {
        self.authorize(Action::Read, subject)?;
        let with_deleted = self.request.flag("deleted") || self.request.flag("deletedOnly");
        self.select(subject, Selector::Latest, with_deleted).map(drop).ok_or_else(|| ApiError::no_subject(subject))
    }

    pub(super) fn get_version(&self, subject: &str, selector: Selector) -> Result<Entry<'a>> {
        let with_deleted = self.request.flag("deleted");
        let found = self.select(subject, selector, with_deleted);
        self.authorize_version(subject, found)?;
        found.ok_or_else(|| self.not_found(subject, selector, with_deleted))
    }

    pub(super) fn list_versions(&self, subject: &str) -> Result<String> {
        self.check_subject(subject)?;
        let is_listed =
            if self.request.flag("deletedOnly") { |entry: &Entry<'a>| !entry.is_live() } else { self.visible() };
        self.page(&mut self.state.versions(subject).filter(is_listed).map(|entry| entry.version.number.to_string()))
    }

    pub(super) fn list_referrers(&self, subject: &str, selector: Selector) -> Result<String> {
        self.authorize(Action::Read, subject)?;
        let target = self.select(subject, selector, true).ok_or_else(|| self.not_found(subject, selector, true))?;
        let mut ids: Vec<_> =
            self.state.referrers(target).filter(self.visible()).map(|entry| entry.schema().id).collect();
        ids.dedup();
        self.page(&mut ids.iter().map(i32::to_string))
    }

    pub(super) fn get_with_metadata(&self, subject: &str) -> Result<String> {
        self.check_subject(subject)?;
        if self.request.parameters("key").count() != self.request.parameters("value").count() {
            return Err(Code::BadRequest.error("Each 'key' needs one 'value'"));
        }
        let wanted: Vec<_> = self.request.parameters("key").zip(self.request.parameters("value")).collect();
        let found = self.state.versions(subject).filter(self.visible()).rfind(|entry| {
            let Some(metadata) = entry.schema().metadata() else { return false };
            wanted.iter().all(|(key, value)| metadata.properties.get(*key).is_some_and(|own| own == value))
        });
        self.render(found.ok_or_else(ApiError::no_schema)?)
    }
}
