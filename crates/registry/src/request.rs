//! Routes and query parameters.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

use crate::CONTENT_TYPE;
use crate::error::{ApiError, Code, Result};
use crate::json::{Fields, wrong_type};
use crate::schema::Guid;
use crate::subject::{DEFAULT_CONTEXT, is_context, qualify};

/// Not forms or plain text, which any web page can post to a registry on the reader's machine.
const BODY_TYPES: [&str; 4] =
    [CONTENT_TYPE, "application/vnd.schemaregistry+json", "application/json", "application/octet-stream"];
/// A parsed parameter takes fifty times its shortest text.
const MAX_PARAMETERS: usize = 256;

/// A version in a path or a reference.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Selector {
    Latest,
    Number(i32),
}

impl Selector {
    fn parse(text: &str) -> Result<Self> {
        match text.parse() {
            Ok(number @ 1..) => Ok(Self::Number(number)),
            Ok(-1) => Ok(Self::Latest),
            _ if text.eq_ignore_ascii_case("latest") => Ok(Self::Latest),
            _ => Err(Code::InvalidVersion.error(format!(
                "The specified version '{text}' is not a valid version id. Use a number from 1 to 2^31-1, or \"latest\"."
            ))),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Route {
    Root,
    ClusterId,
    ServerVersion,
    Types,
    Subjects,
    Schemas,
    Contexts,
    DeleteContext,
    Associations { namespace: String, resource: String },
    Id(i32),
    IdText(i32),
    IdSubjects(i32),
    IdVersions(i32),
    Guid(Guid),
    GuidIds(Guid),
    Subject(String, SubjectRoute),
    Settings(String, SettingsRoute),
}

/// The routes of a subject, which follow its alias.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SubjectRoute {
    Register,
    LookUp,
    Check(Option<Selector>),
    Versions,
    Version(Selector),
    Text(Selector),
    ReferencedBy(Selector),
    WithMetadata,
    Delete,
    DeleteVersion(Selector),
}

/// The routes of a scope.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SettingsRoute {
    GetConfig,
    SetConfig,
    DeleteConfig,
    GetMode,
    SetMode,
    DeleteMode,
}

impl Route {
    fn find(method: &str, context: &str, path: &[&str]) -> Result<Option<Self>> {
        use SettingsRoute::{DeleteConfig, DeleteMode, GetConfig, GetMode, SetConfig, SetMode};
        use SubjectRoute::{
            Check, Delete, DeleteVersion, LookUp, ReferencedBy, Register, Text, Version, Versions, WithMetadata,
        };

        let subject = |name, route| Self::Subject(qualify(context, name), route);
        let settings = |route| Self::Settings(qualify(context, path.get(1).unwrap_or(&"")), route);
        let id = |text: &str| text.parse().map_err(|_| no_route());
        let guid = |text| Guid::parse(text).ok_or_else(ApiError::no_schema);
        let version = Selector::parse;
        Ok(Some(match (method, path) {
            ("GET", ["schemas", "ids", n]) => Self::Id(id(n)?),
            ("GET", ["schemas", "ids", n, "schema"]) => Self::IdText(id(n)?),
            ("GET", ["schemas", "ids", n, "subjects"]) => Self::IdSubjects(id(n)?),
            ("GET", ["schemas", "ids", n, "versions"]) => Self::IdVersions(id(n)?),
            ("GET", ["schemas", "guids", g]) => Self::Guid(guid(g)?),
            ("GET", ["schemas", "guids", g, "ids"]) => Self::GuidIds(guid(g)?),
            ("GET", ["schemas", "types"]) => Self::Types,
            ("GET", ["schemas"]) => Self::Schemas,
            ("GET", ["subjects"]) => Self::Subjects,
            ("POST", ["subjects", s]) => subject(s, LookUp),
            ("DELETE", ["subjects", s]) => subject(s, Delete),
            ("GET", ["subjects", s, "metadata"]) => subject(s, WithMetadata),
            ("GET", ["subjects", s, "versions"]) => subject(s, Versions),
            ("POST", ["subjects", s, "versions"]) => subject(s, Register),
            ("GET", ["subjects", s, "versions", v]) => subject(s, Version(version(v)?)),
            ("DELETE", ["subjects", s, "versions", v]) => subject(s, DeleteVersion(version(v)?)),
            ("GET", ["subjects", s, "versions", v, "schema"]) => subject(s, Text(version(v)?)),
            ("GET", ["subjects", s, "versions", v, "referencedby"]) => subject(s, ReferencedBy(version(v)?)),
            ("POST", ["compatibility", "subjects", s, "versions"]) => subject(s, Check(None)),
            ("POST", ["compatibility", "subjects", s, "versions", v]) => subject(s, Check(Some(version(v)?))),
            ("GET", ["config"] | ["config", _]) => settings(GetConfig),
            ("PUT", ["config"] | ["config", _]) => settings(SetConfig),
            ("DELETE", ["config"] | ["config", _]) => settings(DeleteConfig),
            ("GET", ["mode"] | ["mode", _]) => settings(GetMode),
            ("PUT", ["mode"] | ["mode", _]) => settings(SetMode),
            ("DELETE", ["mode"] | ["mode", _]) => settings(DeleteMode),
            ("GET", ["contexts"]) => Self::Contexts,
            ("DELETE", ["contexts", _]) => Self::DeleteContext,
            ("GET", ["associations", "resources", namespace, resource]) => {
                Self::Associations { namespace: namespace.to_string(), resource: resource.to_string() }
            }
            ("GET" | "POST", [""] | ["contexts", _]) => Self::Root,
            ("GET", ["v1", "metadata", "id"]) => Self::ClusterId,
            ("GET", ["v1", "metadata", "version"]) => Self::ServerVersion,
            _ => return Ok(None),
        }))
    }
}

/// A routed request. Its body is not parsed yet.
#[derive(Debug, Clone)]
pub struct Request {
    pub(crate) route: Route,
    /// From the prefix `/contexts/C`.
    pub(crate) context: Option<String>,
    query: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Request {
    /// Routes a request. `target` is the path and the query, still percent-encoded.
    ///
    /// # Errors
    /// When the path, the method or the content type is not served.
    pub fn parse(method: &str, target: &str, content_type: Option<&str>, body: &[u8]) -> Result<Self, ApiError> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let decoded = path.trim_matches('/').split('/').map(decode).collect::<Result<Vec<_>>>()?;
        let segments: Vec<&str> = decoded.iter().map(|segment| &**segment).collect();
        let (context, path) = match segments.as_slice() {
            path @ ["contexts", name] | ["contexts", name, path @ ..] => (Some(parse_context(name)?), path),
            path => (None, path),
        };
        let find = |method| Route::find(method, context.as_deref().unwrap_or(DEFAULT_CONTEXT), path);
        let Some(route) = find(if method == "HEAD" { "GET" } else { method })? else {
            let exists = ["GET", "POST"].into_iter().any(|other| !matches!(find(other), Ok(None)));
            return Err(if exists { Code::MethodNotAllowed.error("HTTP 405 Method Not Allowed") } else { no_route() });
        };
        if matches!(method, "POST" | "PUT") && !content_type.is_none_or(is_body_type) {
            return Err(Code::UnsupportedMediaType.error(format!("Send the body with Content-Type: {CONTENT_TYPE}")));
        }

        let query = form_urlencoded::parse(query.as_bytes());
        if query.count() > MAX_PARAMETERS {
            return Err(Code::BadRequest.error(format!("The URL has more than {MAX_PARAMETERS} parameters")));
        }
        Ok(Self { route, context, query: query.into_owned().collect(), body: body.to_vec() })
    }

    /// The type and the name of the resource in the path.
    pub fn resource(&self) -> (&'static str, String) {
        match &self.route {
            Route::Settings(scope, _) if is_context(scope) => ("registry", scope.clone()),
            Route::Subject(subject, _) | Route::Settings(subject, _) => ("subject", subject.clone()),
            Route::Id(id) | Route::IdText(id) | Route::IdSubjects(id) | Route::IdVersions(id) => {
                ("schema", id.to_string())
            }
            Route::Guid(guid) | Route::GuidIds(guid) => ("schema", guid.to_string()),
            _ => ("registry", qualify(self.context(), "")),
        }
    }

    pub(crate) fn context(&self) -> &str {
        self.context.as_deref().unwrap_or(DEFAULT_CONTEXT)
    }

    pub(crate) fn body(&self) -> Result<Fields> {
        Fields::parse(&self.body).or_else(|error| {
            // Half a surrogate pair cannot be stored. In a string of the schema, its escape means the same.
            let text = str::from_utf8(&self.body).map_err(|_| error)?;
            Fields::parse(milena_schema::replace_lone_surrogates(text, |unit| format!(r"\\u{unit:X}")).as_bytes())
        })
    }

    pub(crate) fn parameters(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn parameter(&self, name: &'static str) -> Option<&str> {
        self.parameters(name).next().filter(|value| !value.is_empty())
    }

    pub(crate) fn flag(&self, name: &'static str) -> bool {
        self.parameter(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// `offset` or `limit`. A negative one counts as absent.
    pub(crate) fn count(&self, name: &'static str) -> Result<Option<usize>> {
        let Some(text) = self.parameter(name) else { return Ok(None) };
        Ok(text.parse::<i64>().map_err(|_| wrong_type(name, "an integer"))?.try_into().ok())
    }
}

fn no_route() -> ApiError {
    Code::NoRoute.error("HTTP 404 Not Found")
}

fn decode(segment: &str) -> Result<Cow<'_, str>> {
    percent_decode_str(segment).decode_utf8().map_err(|_| Code::BadRequest.error("The path is not valid UTF-8"))
}

/// Takes `.c`, `c` and `:.c:`.
fn parse_context(text: &str) -> Result<String> {
    let name = text.trim_matches(':');
    if name.contains(':') {
        return Err(Code::InvalidSubject.error(format!("The context '{text}' is not valid: it has a colon.")));
    }
    Ok(format!(".{}", name.strip_prefix('.').unwrap_or(name)))
}

fn is_body_type(header: &str) -> bool {
    let media_type = header.split([';', ',']).next().unwrap_or(header).trim();
    BODY_TYPES.iter().any(|known| known.eq_ignore_ascii_case(media_type))
}
