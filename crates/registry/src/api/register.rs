//! Registers and imports versions.

use milena_schema::Format;

use super::Call;
use super::lookup::{Candidate, KEEPS_INDEXES};
use crate::error::{ApiError, Code, Result};
use crate::json::{Fields, Object, Writer};
use crate::rights::Action;
use crate::schema::{Guid, Schema};
use crate::settings::Mode;
use crate::state::{Changes, Entry};
use crate::subject::{context_of, validate_subject};

impl<'a> Call<'a> {
    pub(super) fn register(&self, subject: &str, changes: &mut Changes<'_>) -> Result<String> {
        validate_subject(subject)?;
        self.authorize(Action::Register, subject)?;
        let mut body = self.request.body()?;
        let is_import = self.state.mode(subject) == Mode::Import;
        // Clients send 0 or -1 for "none", but old registries gave out the id 0.
        let id = body.integer("id")?.filter(|id| *id > 0 || (*id == 0 && is_import));
        let number = body.integer("version")?.filter(|number| !matches!(number, -1 | 0));
        if let Some(number @ ..0) = number {
            return Err(Code::InvalidVersion.error(format!("The version {number} is not positive.")));
        }
        if let Some(id) = id.filter(|_| is_import) {
            return self.import(subject, id, number, body, changes);
        }

        let given = self.candidate(subject, &mut body, false)?;
        let is_repeat = |entry: &Entry<'a>| {
            entry.is_live()
                && id.is_none_or(|id| id == entry.schema().id)
                && number.is_none_or(|number| number == entry.version.number)
        };
        if let Some(entry) = self.find_exact(&given, &is_repeat).filter(|_| !self.normalizes(subject)) {
            return self.registered(entry.version.number, entry.schema());
        }
        let outcome = self.reprint(&given).and_then(|printed| match self.find(&printed, &is_repeat) {
            Some(entry) => self.registered(entry.version.number, entry.schema()),
            None => self.add_version(&given, &printed, self.check_new_version(subject, id, number)?, changes),
        });
        // A new version corrects the indexes of moved groups. Where none can be added, the stored one still serves.
        outcome.or_else(|error| {
            if ![Code::NotPermitted, Code::InvalidSchema, Code::Incompatible].iter().any(|it| *it as u32 == error.code)
            {
                return Err(error);
            }
            let entry = self.find_legacy(&given, &is_repeat).ok_or(error)?;
            self.registered(entry.version.number, entry.schema())
        })
    }

    /// The number of the next version, if a request with this `id` and `number` may add it.
    fn check_new_version(&self, subject: &str, id: Option<i32>, number: Option<i32>) -> Result<i32> {
        self.check_writable(subject)?;
        if self.state.mode(subject) == Mode::Import {
            return Err(
                Code::NotPermitted.error(format!("Subject '{subject}' is in import mode, which requires an id."))
            );
        }
        if id.is_some() {
            return Err(
                Code::NotPermitted.error(format!("Subject '{subject}' is not in import mode, so it takes no id."))
            );
        }
        let next = self.next_version(subject)?;
        if let Some(number) = number.filter(|number| *number != next) {
            return Err(ApiError::invalid_schema(&format!(
                "the next version of subject '{subject}' is {next}, not {number}"
            )));
        }
        Ok(next)
    }

    fn add_version(
        &self,
        given: &Candidate<'_>,
        printed: &Candidate<'_>,
        number: i32,
        changes: &mut Changes<'_>,
    ) -> Result<String> {
        let subject = given.subject;
        // Printing may drop a malformed part of the request, and the stored text must be valid in its own right.
        if given.content.text != printed.content.text {
            self.validate(subject, &given.schema())?;
        }
        let schema = printed.schema();
        self.validate(subject, &schema)?;
        let messages = self.incompatibilities(subject, &schema, &self.predecessors(subject, &schema))?;
        if !messages.is_empty() {
            return Err(Code::Incompatible.error(format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\", details: [{}]",
                messages.join("; ")
            )));
        }
        let schema = self.assign_id(given, printed, schema)?;
        let is_replaced = |entry: &Entry<'_>| !entry.is_live() && self.state.referrers(*entry).next().is_none();
        let replaced: Vec<_> = self.state.usages_in(subject, schema.id).filter(is_replaced).collect();
        let may_have_groups = schema.format() == Format::Protobuf
            && schema.text().lines().any(|line| line.contains(" group ") && !line.ends_with(';'));
        let marker = may_have_groups.then(|| (KEEPS_INDEXES.to_owned(), true.into()));
        changes.add_version(subject, number, &schema, &marker.into_iter().collect())?;
        changes.remove_versions(&replaced);
        self.registered(number, &schema)
    }

    /// The known schema with the content of `schema`, or else `schema` with a new id.
    fn assign_id(&self, given: &Candidate<'_>, printed: &Candidate<'_>, mut schema: Schema) -> Result<Schema> {
        let context = context_of(given.subject);
        let in_context = |wanted: &Schema| {
            self.state.schemas_with_guid(context, wanted.guid()).find(|known| known.has_content_of(wanted))
        };
        let is_deleted_twin = |entry: &Entry<'a>| {
            !entry.is_live()
                && entry.schema().references() == schema.references()
                && entry.schema().metadata_json() == schema.metadata_json()
        };
        let known = self.find(printed, &is_deleted_twin).map(|entry| entry.schema());
        let known = known.or_else(|| in_context(&schema));
        if let Some(known) = known.or_else(|| in_context(&given.schema()).filter(|_| !self.normalizes(given.subject))) {
            return Ok(Schema::clone(known));
        }
        self.check_guid(&schema)?;
        let id = self.state.max_id(context).checked_add(1);
        schema.id =
            id.ok_or_else(|| Code::NotPermitted.error(format!("Context '{context}' has used the highest id.")))?;
        Ok(schema)
    }

    fn import(
        &self,
        subject: &str,
        id: i32,
        number: Option<i32>,
        mut body: Fields,
        changes: &mut Changes<'_>,
    ) -> Result<String> {
        let mut given = self.candidate(subject, &mut body, true)?;
        given.new_metadata = given.content.metadata.clone();
        let guid = body.string("guid")?.as_deref().and_then(Guid::parse);
        let schema = self.imported_schema(&given, id, guid)?;
        let repeated = self.state.usages_in(subject, id).filter(Entry::is_live).last();
        let number = number.or(repeated.map(|entry| entry.version.number));
        let number = number.map_or_else(|| self.next_version(subject), Ok)?;
        match self.state.version(subject, number) {
            Some(entry) if entry.schema().id != id => {
                let other = entry.schema().id;
                return Err(Code::NotPermitted
                    .error(format!("Version {number} of subject '{subject}' already has id {other}.")));
            }
            Some(entry) if entry.is_live() => {}
            _ => changes.add_version(subject, number, &schema, &Object::new())?,
        }
        self.registered(number, &schema)
    }

    /// The schema to store under `id`. Records may carry `guid`, so the text that has it is not printed again.
    fn imported_schema(&self, given: &Candidate<'_>, id: i32, guid: Option<Guid>) -> Result<Schema> {
        let context = context_of(given.subject);
        let known = self.state.schema_by_id(context, id);
        let required = known.map(|known| known.guid()).or_else(|| self.state.retired(context, id));
        let printed = self.reprint(given)?.schema();
        let verbatim = given.schema();
        let mut schema = if required.or(guid) == Some(verbatim.guid()) { verbatim } else { printed };
        if required.is_some_and(|guid| guid != schema.guid())
            || known.is_some_and(|known| !known.has_content_of(&schema))
        {
            let cause =
                if known.is_some() { "names another schema" } else { "named another schema before its deletion" };
            return Err(Code::NotPermitted.error(format!("Overwriting id {id} is not permitted: it {cause}.")));
        }
        self.check_guid(&schema)?;
        schema.id = id;
        Ok(schema)
    }

    /// Rejects an MD5 collision, which would change what the GUID in a record means.
    fn check_guid(&self, schema: &Schema) -> Result<()> {
        if self.state.schema_by_guid(schema.guid()).is_some_and(|other| other.text() != schema.text()) {
            return Err(ApiError::invalid_schema(&format!("another schema has its GUID {}", schema.guid())));
        }
        Ok(())
    }

    fn next_version(&self, subject: &str) -> Result<i32> {
        let last = self.state.versions(subject).next_back().map_or(0, |entry| entry.version.number);
        last.checked_add(1)
            .ok_or_else(|| Code::InvalidVersion.error(format!("Subject '{subject}' has used the highest version.")))
    }

    fn registered(&self, number: i32, schema: &Schema) -> Result<String> {
        Ok(self.write_schema(Writer::new().json("id", &schema.id).json("version", &number), schema)?.finish())
    }
}
