//! The requests that list and change a registry's subjects. They use only routes that all compatible registries have.
//!
//! Each fails if the registry is unavailable, rejects the request, or lacks the subject or version.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::version::{number, text};
use crate::{Definition, RegistryClient, RequestError, Result, SchemaError, SubjectVersion, escape_subject};

const PAGE_SUBJECTS: usize = 1000;
const SUBJECT_NOT_FOUND: u32 = 40401;

/// The subjects that a list has. Each includes the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectFilter {
    /// Those with a live version.
    Live,
    /// Also the soft-deleted ones.
    Deleted,
    /// Also those that have only a config or a mode, which only Milena lists.
    Configured,
}

/// A setting of a subject, a context or the whole registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// An object with `compatibility`, `normalize`, `alias` and others.
    Config,
    /// An object with `mode`.
    Mode,
}

impl Setting {
    fn path(self, subject: Option<&str>) -> String {
        let route = if self == Self::Config { "/config" } else { "/mode" };
        subject.map_or(route.to_owned(), |subject| format!("{route}/{}", escape_subject(subject)))
    }
}

/// Turns [`SchemaError::NotFound`] into `None`.
pub fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(SchemaError::NotFound(_)) => Ok(None),
        result => result.map(Some),
    }
}

fn subject_path(subject: &str) -> String {
    format!("/subjects/{}", escape_subject(subject))
}

fn unexpected(path: &str) -> SchemaError {
    SchemaError::Unavailable(format!("{path}: not a response of a schema registry"))
}

/// Keeps the whole message of a rejected change, which may list many incompatibilities.
fn rejection(error: RequestError) -> SchemaError {
    match error.code {
        409 | 40900..=42299 => SchemaError::Rejected(error.message),
        _ => error.cause,
    }
}

impl RegistryClient {
    fn call(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value> {
        self.request(method, path, body).map_err(rejection)
    }

    fn array(&self, path: &str) -> Result<Vec<Value>> {
        match self.call("GET", path, None)? {
            Value::Array(items) => Ok(items),
            _ => Err(unexpected(path)),
        }
    }

    /// The id of the Kafka cluster that stores the schemas.
    pub fn cluster_id(&self) -> Result<String> {
        text(&self.call("GET", "/v1/metadata/id", None)?["scope"]["clusters"], "kafka-cluster")
    }

    /// The sorted subjects of all contexts.
    pub fn subjects(&self, filter: SubjectFilter) -> Result<Vec<String>> {
        let query = match filter {
            SubjectFilter::Live => "",
            SubjectFilter::Deleted => "&deleted=true",
            SubjectFilter::Configured => "&deleted=true&configured=true",
        };
        let mut subjects = BTreeSet::new();
        loop {
            let offset = subjects.len();
            let page = self.array(&format!("/subjects?offset={offset}&limit={PAGE_SUBJECTS}{query}"))?;
            subjects.extend(page.iter().filter_map(Value::as_str).map(str::to_owned));
            // A registry without paging repeats the whole list.
            if subjects.len() == offset {
                return Ok(Vec::from_iter(subjects));
            }
        }
    }

    /// The ascending versions of a subject.
    pub fn versions(&self, subject: &str, with_deleted: bool) -> Result<Vec<u32>> {
        let items = self.array(&format!("{}/versions?deleted={with_deleted}", subject_path(subject)))?;
        let mut versions: Vec<u32> = items.iter().filter_map(|item| item.as_u64()?.try_into().ok()).collect();
        versions.sort_unstable();
        Ok(versions)
    }

    /// A version, which may be soft-deleted. `None` is the latest live one.
    pub fn version(&self, subject: &str, version: Option<u32>) -> Result<SubjectVersion> {
        let version = version.map_or("latest".to_owned(), |version| format!("{version}?deleted=true"));
        SubjectVersion::from_json(&self.call("GET", &format!("{}/versions/{version}", subject_path(subject)), None)?)
    }

    /// All versions of a subject, including the soft-deleted ones.
    pub fn history(&self, subject: &str) -> Result<Vec<SubjectVersion>> {
        let all = self.versions(subject, true)?;
        let live = found(self.versions(subject, false))?.unwrap_or_default();
        let load = |version| {
            let is_deleted = live.binary_search(&version).is_err();
            Ok(SubjectVersion { is_deleted, ..self.version(subject, Some(version))? })
        };
        all.into_iter().map(load).collect()
    }

    /// The versions that are stored under a subject, which its alias hides from the other routes.
    pub fn hidden_history(&self, subject: &str) -> Result<Vec<SubjectVersion>> {
        let items = self.array(&format!("/schemas?deleted=true&subjectPrefix={}", escape_subject(subject)))?;
        items.iter().filter(|item| item["subject"] == subject).map(SubjectVersion::from_json).collect()
    }

    /// A version that has this id, preferably of the subject `hint`, which also selects the context and may be empty.
    pub fn version_with_id(&self, id: u32, hint: &str) -> Result<SubjectVersion> {
        let query = if hint.is_empty() { String::new() } else { format!("&subject={}", escape_subject(hint)) };
        let users = self.array(&format!("/schemas/ids/{id}/versions?deleted=true{query}"))?;
        let user = users.iter().rfind(|user| user["subject"] == hint).or(users.first());
        let user = user.ok_or_else(|| SchemaError::NotFound(format!("no subject has the schema {id}")))?;
        let subject = text(user, "subject")?;
        match found(self.version(&subject, Some(number(user, "version")?)))? {
            Some(version) if version.id == id => Ok(version),
            _ => {
                let hidden = self.hidden_history(&subject)?.into_iter().find(|version| version.id == id);
                hidden.ok_or_else(|| SchemaError::NotFound(format!("{subject} no longer has the schema {id}")))
            }
        }
    }

    /// A version that has this GUID.
    pub fn version_with_guid(&self, guid: &str) -> Result<SubjectVersion> {
        let ids = self.call("GET", &format!("/schemas/guids/{}/ids", escape_subject(guid)), None)?;
        let first = ids.get(0).ok_or_else(|| SchemaError::NotFound(format!("no subject has the schema {guid}")))?;
        self.version_with_id(number(first, "id")?, &format!(":{}:", text(first, "context")?))
    }

    /// Gives each reference a version, because not every registry resolves the latest.
    fn body(&self, subject: &str, definition: &Definition) -> Result<Value> {
        let mut definition = definition.clone();
        for reference in definition.references.iter_mut().filter(|it| it.version.is_none()) {
            reference.version = Some(self.version(&reference.subject_from(subject), None)?.version);
        }
        Ok(definition.add_to(json!({})))
    }

    /// Registers a schema unless the subject has it, and returns its version and its id.
    pub fn register(&self, subject: &str, definition: &Definition, normalize: bool) -> Result<(u32, u32)> {
        let body = self.body(subject, definition)?;
        let path = subject_path(subject);
        let query = if normalize { "?normalize=true" } else { "" };
        let mut response = self.call("POST", &format!("{path}/versions{query}"), Some(&body))?;
        // Older registries return only the id.
        if response["version"].is_null() {
            response = self.call("POST", &format!("{path}{query}"), Some(&body))?;
        }
        Ok((number(&response, "version")?, number(&response, "id")?))
    }

    /// Registers a version with its number and its id. The subject must be in the mode IMPORT.
    pub fn import(&self, version: &SubjectVersion) -> Result<()> {
        // With the GUID, Milena keeps the text byte for byte.
        let body =
            version.definition.add_to(json!({ "id": version.id, "version": version.version, "guid": version.guid }));
        let response = self.call("POST", &format!("{}/versions", subject_path(&version.subject)), Some(&body))?;
        match (number(&response, "version").unwrap_or(version.version), number(&response, "id")?) {
            stored if stored == (version.version, version.id) => Ok(()),
            (number, id) => Err(SchemaError::Rejected(format!("the registry has it as version {number} with id {id}"))),
        }
    }

    /// Why the schema is invalid, or incompatible with `version` or else with those that the subject's level names.
    pub fn incompatibilities(
        &self,
        subject: &str,
        version: Option<u32>,
        definition: &Definition,
        normalize: bool,
    ) -> Result<Vec<String>> {
        let body = self.body(subject, definition)?;
        let path = format!("/compatibility{}/versions", subject_path(subject));
        let query = if normalize { "?verbose=true&normalize=true" } else { "?verbose=true" };
        let check = |version: &str| self.request("POST", &format!("{path}{version}{query}"), Some(&body));
        let response = match check(&version.map(|version| format!("/{version}")).unwrap_or_default()) {
            // Some registries lack the route without a version.
            Err(error) if version.is_none() && matches!(error.code, 404 | 405) => check("/latest"),
            response => response,
        };
        let response = match response {
            Err(error) if version.is_none() && error.code == SUBJECT_NOT_FOUND => return Ok(Vec::new()),
            response => response.map_err(rejection)?,
        };
        if response["is_compatible"].as_bool().ok_or_else(|| unexpected(&path))? {
            return Ok(Vec::new());
        }
        let messages = response["messages"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let messages = Vec::from_iter(messages.map(str::to_owned));
        Ok(if messages.is_empty() { vec!["the registry gives no reason".to_owned()] } else { messages })
    }

    /// Deletes a version, or else the subject. A permanent deletion must follow a soft one.
    pub fn delete(&self, subject: &str, version: Option<u32>, permanent: bool) -> Result<()> {
        let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
        self.call("DELETE", &format!("{}{version}?permanent={permanent}", subject_path(subject)), None).map(drop)
    }

    /// The setting of a subject, or else of the registry, in the form that [`set`](Self::set) takes.
    pub fn setting(&self, setting: Setting, subject: Option<&str>, inherits: bool) -> Result<Value> {
        let path = format!("{}?defaultToGlobal={inherits}", setting.path(subject));
        let Value::Object(mut fields) = self.call("GET", &path, None)? else { return Err(unexpected(&path)) };
        if let Some(level) = fields.shift_remove("compatibilityLevel") {
            fields.insert("compatibility".to_owned(), level);
        }
        Ok(Value::Object(fields))
    }

    /// Changes the given fields of a setting. `None` removes the setting.
    pub fn set(&self, setting: Setting, subject: Option<&str>, fields: Option<&Value>) -> Result<()> {
        self.call(if fields.is_some() { "PUT" } else { "DELETE" }, &setting.path(subject), fields).map(drop)
    }

    /// Puts a subject in the mode IMPORT, even if it has versions.
    pub fn begin_import(&self, subject: &str) -> Result<()> {
        let path = format!("{}?force=true", Setting::Mode.path(Some(subject)));
        self.call("PUT", &path, Some(&json!({ "mode": "IMPORT" }))).map(drop)
    }
}
