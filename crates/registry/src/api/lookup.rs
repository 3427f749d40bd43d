//! Reads the schema in a request, and finds the version that holds it.

use std::sync::Arc;

use milena_schema::Format;
use milena_schema::limits::{MAX_REFERENCES, MAX_SCHEMA_BYTES};

use super::Call;
use crate::error::{ApiError, Code, Result};
use crate::json::Fields;
use crate::metadata::Metadata;
use crate::request::Selector;
use crate::schema::{Content, Schema};
use crate::state::Entry;
use crate::subject::{context_of, qualify};
use crate::work::{Form, printed_hash};

/// A field in the record of a version whose groups are where its client had them.
pub(super) const KEEPS_INDEXES: &str = "milenaKeepsIndexes";

/// The schema of a request, with fixed reference versions.
#[derive(Clone)]
pub(super) struct Candidate<'s> {
    pub(super) subject: &'s str,
    pub(super) content: Content,
    /// The metadata that a new version would get.
    pub(super) new_metadata: Option<Metadata>,
}

impl Candidate<'_> {
    /// The schema of a new version, still without an id.
    pub(super) fn schema(&self) -> Schema {
        Schema::new(
            context_of(self.subject),
            0,
            Content { metadata: self.new_metadata.clone(), ..self.content.clone() },
        )
    }

    /// The schemas that count as already registered: with the request's own metadata, or with the inherited one.
    fn variants(&self) -> Vec<Schema> {
        let mut variants = vec![Schema::new(context_of(self.subject), 0, self.content.clone())];
        variants.extend((self.new_metadata != self.content.metadata).then(|| self.schema()));
        variants
    }
}

/// Selects the versions that a search may return.
pub(super) type Filter<'f, 'a> = &'f dyn Fn(&Entry<'a>) -> bool;

impl<'a> Call<'a> {
    /// Serializers also look up the references of their schema, for which the right to read the referrer suffices.
    pub(super) fn look_up(&self, subject: &str) -> Result<String> {
        let mut body = self.request.body()?;
        let is_listed = self.visible();
        let is_visible = |entry: &Entry<'a>| is_listed(entry) && self.may_read(*entry);
        if !self.state.versions(subject).any(|entry| is_visible(&entry)) {
            self.check_subject(subject)?;
        }
        let given = self.candidate(subject, &mut body, true)?;
        let found = match self.find_exact(&given, &is_visible) {
            Some(entry) if entry.is_live() && !self.normalizes(subject) => Some(entry),
            exact => match self.reprint(&given) {
                Ok(printed) => {
                    self.find(&printed, &is_visible).or(exact).or_else(|| self.find_legacy(&given, &is_visible))
                }
                Err(error) => Some(exact.or_else(|| self.find_legacy(&given, &is_visible)).ok_or(error)?),
            },
        };
        self.authorize_version(subject, found)?;
        self.render(found.ok_or_else(ApiError::no_schema)?)
    }

    /// Takes the schema from `body`. `with_deleted` allows references to soft-deleted versions.
    pub(super) fn candidate<'s>(
        &self,
        subject: &'s str,
        body: &mut Fields,
        with_deleted: bool,
    ) -> Result<Candidate<'s>> {
        let mut content = Content::take(body)?;
        if content.text.trim().is_empty() {
            return Err(ApiError::invalid_schema("it is empty"));
        }
        if content.references.len() > MAX_REFERENCES {
            return Err(ApiError::invalid_schema(&format!("it has more than {MAX_REFERENCES} references")));
        }
        let mut targets = Vec::new();
        for reference in &mut content.references {
            let target = qualify(context_of(subject), &reference.subject);
            let number = reference.version;
            let selector = if number == -1 { Selector::Latest } else { Selector::Number(number) };
            let found = self.select(&target, selector, with_deleted);
            self.authorize_version(&target, found)?;
            let invalid = |cause: &str| {
                let name = &reference.name;
                ApiError::invalid_schema(&format!(
                    "the reference '{name}' to version {number} of subject '{target}' {cause}"
                ))
            };
            let entry = found.ok_or_else(|| invalid("does not exist or is deleted"))?;
            if entry.schema().format() != content.format {
                return Err(invalid(&format!("has the type {}", entry.schema().format().schema_type())));
            }
            reference.version = entry.version.number;
            targets.push(Arc::clone(entry.schema()));
        }
        self.work.borrow_mut().set_targets(targets);
        let configured = |name| Metadata::parse(Fields(self.state.setting(subject, name)?.as_object()?.clone())).ok();
        let own = content.metadata.clone().or_else(|| self.state.latest(subject)?.schema().metadata());
        let layers = [configured("defaultMetadata"), own, configured("overrideMetadata")];
        let new_metadata = layers.into_iter().flatten().reduce(Metadata::merge).filter(|merged| !merged.is_empty());
        Ok(Candidate { subject, content, new_metadata })
    }

    pub(super) fn normalizes(&self, subject: &str) -> bool {
        self.request.flag("normalize") || self.state.setting(subject, "normalize").is_some_and(|value| *value == true)
    }

    /// `given` with the text that would be stored.
    pub(super) fn reprint<'s>(&self, given: &Candidate<'s>) -> Result<Candidate<'s>> {
        let form = if self.normalizes(given.subject) { Form::Normalized } else { Form::Stored };
        let text = self.print(&given.schema(), form).map_err(|error| match given.content.text.len() {
            0..=MAX_SCHEMA_BYTES => error,
            bytes => Code::TooLarge
                .error(format!("The schema is too large: it has {bytes} bytes, and the limit is {MAX_SCHEMA_BYTES}.")),
        })?;
        let mut printed = given.clone();
        printed.content.text = text;
        Ok(printed)
    }

    /// Parses with the checks for new schemas.
    pub(super) fn validate(&self, subject: &str, schema: &Schema) -> Result<()> {
        let is_relaxed = self.state.setting(subject, "validateNewSchemas").is_some_and(|value| *value == false);
        self.print(schema, Form::Validated { is_relaxed }).map(drop)
    }

    /// The newest version with exactly this text, preferably a live one. Parses nothing.
    pub(super) fn find_exact(&self, candidate: &Candidate<'_>, filter: Filter<'_, 'a>) -> Option<Entry<'a>> {
        candidate.variants().iter().find_map(|wanted| {
            let schemas = self.state.schemas_with_guid(context_of(candidate.subject), wanted.guid());
            let equal = schemas.filter(|schema| schema.has_content_of(wanted));
            let versions = equal.flat_map(|schema| self.state.usages_in(candidate.subject, schema.id));
            versions.filter(filter).max_by_key(|entry| (entry.is_live(), entry.version.number))
        })
    }

    /// Also finds text that another registry printed differently, and the twin with references of an Avro schema that
    /// is written out in full.
    pub(super) fn find(&self, printed: &Candidate<'_>, filter: Filter<'_, 'a>) -> Option<Entry<'a>> {
        if let Some(entry) = self.find_exact(printed, filter) {
            return Some(entry);
        }
        let Content { format, references, .. } = &printed.content;
        let variants = printed.variants();
        let is_comparable = |schema: &Schema| {
            schema.format() == *format
                && (schema.references() == references || (*format == Format::Avro && references.is_empty()))
                && variants.iter().any(|variant| variant.metadata_json() == schema.metadata_json())
        };
        let versions = self.state.versions(printed.subject).rev();
        let versions: Vec<_> = versions.filter(|entry| filter(entry) && is_comparable(entry.schema())).collect();
        versions.first()?;

        let print = |schema: &Schema| self.print(schema, Form::Identity).ok();
        let wanted = print(&variants[0])?;
        let wanted_hash = printed_hash(&wanted);
        self.work.borrow_mut().hash(self.state, versions.iter().map(Entry::schema));
        versions.into_iter().find(|entry| {
            let schema = entry.schema();
            schema.printed_hash.get() == Some(&wanted_hash) && print(schema).as_ref() == Some(&wanted)
        })
    }

    /// The version that release 5100c318 has stored for a schema that now has another text, or is invalid.
    pub(super) fn find_legacy(&self, given: &Candidate<'_>, filter: Filter<'_, 'a>) -> Option<Entry<'a>> {
        let can_differ = given.content.format == Format::Protobuf || !given.content.references.is_empty();
        let mut printed = (can_differ && self.work.borrow().pending() == 0).then(|| given.clone())?;
        let form = Form::Legacy { normalizes: self.normalizes(given.subject) };
        printed.content.text = self.print(&given.schema(), form).ok()?;
        let is_marked =
            |entry: &Entry<'_>| entry.version.unknown_fields().is_some_and(|it| it.0.contains_key(KEEPS_INDEXES));
        self.find_exact(&printed, &|entry| filter(entry) && !is_marked(entry))
    }
}
