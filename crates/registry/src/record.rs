//! The records of `_schemas`, and their keys.

use crate::error::{ApiError, Result};
use crate::json::{Fields, Writer, wrong_type};
use crate::subject::{DEFAULT_CONTEXT, qualify};

/// Starts the subject of the NOOP key that reserves a hard-deleted id. Confluent's registry skips NOOP records.
const RETIRED_ID: &str = "milena.retired.id:";
/// The subject of the NOOP key that notes the last forced promotion of a mirrored topic.
const FAILOVER: &str = "milena.failover";

/// A record to append to `_schemas`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Compact JSON.
    pub key: Vec<u8>,
    /// JSON, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

/// Why replay skipped a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The key or the value has no known format.
    #[error("the record is unreadable: {0}")]
    Unreadable(#[from] ApiError),
    /// Two writers gave out the same id.
    #[error("id {0} already names another schema")]
    IdConflict(i32),
    /// Redpanda's writers put the expected offset into the key, and repeat a write that lands elsewhere.
    #[error("the record is void, because its writer expected offset {0}")]
    Void(i64),
}

/// A key, with a qualified subject or scope.
#[derive(Debug)]
pub(crate) enum Key {
    Schema(String, i32),
    DeleteSubject(String),
    ClearSubject(String),
    Config(String),
    Mode(String),
    Context(String),
    /// A context and an id.
    RetiredId(String, i32),
    Failover,
}

impl Key {
    /// `None` for a NOOP that does not concern the state.
    pub(crate) fn parse(keytype: &str, mut fields: Fields) -> Result<Option<Self>> {
        let subject = qualify(DEFAULT_CONTEXT, &fields.string("subject")?.unwrap_or_default());
        Ok(Some(match keytype {
            "SCHEMA" if subject.is_empty() => return Err(wrong_type("subject", "a name")),
            "SCHEMA" => Self::Schema(subject, required(&mut fields, "version")?),
            "DELETE_SUBJECT" => Self::DeleteSubject(subject),
            "CLEAR_SUBJECT" => Self::ClearSubject(subject),
            "CONFIG" => Self::Config(subject),
            "MODE" => Self::Mode(subject),
            "CONTEXT" => Self::Context(fields.string("context")?.ok_or_else(|| wrong_type("context", "a name"))?),
            "NOOP" if subject == FAILOVER => Self::Failover,
            "NOOP" => return Ok(Self::parse_retired_id(&subject)),
            _ => return Err(wrong_type("keytype", &format!("a known type, not '{keytype:.100}'"))),
        }))
    }

    fn parse_retired_id(subject: &str) -> Option<Self> {
        let (context, id) = subject.strip_prefix(RETIRED_ID)?.rsplit_once(':')?;
        Some(Self::RetiredId(context.to_owned(), id.parse().ok()?))
    }

    /// Confluent's spelling, byte for byte, because compaction compares bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let start = |keytype| Writer::new().string("keytype", keytype);
        let writer = match self {
            Self::Schema(subject, version) => start("SCHEMA").subject(subject).json("version", version),
            Self::DeleteSubject(subject) => start("DELETE_SUBJECT").subject(subject),
            Self::ClearSubject(scope) => start("CLEAR_SUBJECT").subject(scope),
            Self::Config(scope) => start("CONFIG").subject(scope),
            Self::Mode(scope) => start("MODE").subject(scope),
            Self::Context(context) => start("CONTEXT").string("tenant", "default").string("context", context),
            Self::RetiredId(context, id) => start("NOOP").subject(&format!("{RETIRED_ID}{context}:{id}")),
            Self::Failover => start("NOOP").subject(FAILOVER),
        };
        escape_surrogates(writer.json("magic", &u8::from(matches!(self, Self::Schema(..)))).finish()).into_bytes()
    }
}

/// Takes an id or a version.
pub(crate) fn required(fields: &mut Fields, name: &str) -> Result<i32> {
    fields.integer(name)?.filter(|number| *number >= 0).ok_or_else(|| wrong_type(name, "a number from 0"))
}

/// Jackson writes a character above U+FFFF as two escapes.
fn escape_surrogates(json: String) -> String {
    if json.is_ascii() {
        return json;
    }
    let spell = |unit: u16| char::from_u32(unit.into()).map_or_else(|| format!("\\u{unit:04X}"), String::from);
    json.encode_utf16().map(spell).collect()
}
