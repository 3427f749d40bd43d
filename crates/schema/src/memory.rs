//! Estimates the memory of schemas and of the work with them, and leases it.
//!
//! | use | part of the share |
//! |---|---|
//! | one parsed schema with its references, and each cache of them | a quarter |
//! | one job: parsing, comparing, converting or checking | a half |
//! | compiled patterns | what the others leave of three quarters |

use std::sync::{Arc, LazyLock};

use milena_memory::{Budget, Lease, Share, Use};
use parking_lot::{ReentrantMutex, ReentrantMutexGuard};

use crate::limits::MAX_NESTING;
use crate::{References, Result, SchemaError, max_converted_bytes};

/// About the memory of a parsed JSON value, or of half a Protobuf declaration.
const ELEMENT_BYTES: usize = 160;
/// Counted for each schema besides its text.
const SCHEMA_BYTES: usize = 1 << 10;
/// A name of this length is part of [`ELEMENT_BYTES`].
const SHORT_NAME_BYTES: usize = 48;
/// The parsers' own limit on qualified names and URLs.
const MAX_NAMES_BYTES: usize = 16 << 20;
/// A smaller job counts as a part of its thread.
const MAX_UNLEASED_BYTES: usize = 64 << 10;

/// The memory for schemas. Clones share it. The default is that of a process without a limit.
#[derive(Debug, Clone)]
pub struct Memory {
    share: Share,
    /// Held by the one job that runs although the share has no space for it.
    overdraft: Arc<ReentrantMutex<()>>,
}

/// The memory of a job, until this is dropped.
#[must_use = "the memory returns when this is dropped"]
pub struct Job<'m> {
    _lease: Option<Lease>,
    _overdraft: Option<ReentrantMutexGuard<'m, ()>>,
}

impl Default for Memory {
    fn default() -> Self {
        static UNLIMITED: LazyLock<Memory> = LazyLock::new(|| Memory::new(Budget::default().share(Use::Schemas)));
        UNLIMITED.clone()
    }
}

impl Memory {
    /// For one component. Its jobs wait only for each other.
    pub fn new(share: &Share) -> Self {
        Self { share: share.clone(), overdraft: Arc::default() }
    }

    /// The share that it takes from.
    pub fn share(&self) -> &Share {
        &self.share
    }

    /// Limit on one parsed schema, and on a cache of them.
    pub fn max_schema_bytes(&self) -> usize {
        self.share.limit() / 4
    }

    /// Limit on one job.
    pub fn max_job_bytes(&self) -> usize {
        self.share.limit() / 2
    }

    /// Estimates the memory of a parsed schema.
    ///
    /// # Errors
    /// It exceeds the limit.
    pub fn schema_bytes(&self, text: &str, references: &References) -> Result<usize> {
        let bytes = SCHEMA_BYTES + references.texts().chain([text]).map(estimate_schema).sum::<usize>();
        if bytes > self.max_schema_bytes() {
            return Err(SchemaError::Schema(too_large(bytes, self.max_schema_bytes())));
        }
        Ok(bytes)
    }

    /// An upper bound of the memory of parsed JSON. It reads the text only if the bound by its length is considerable.
    pub fn json_bytes(&self, text: &[u8]) -> usize {
        let by_length = text.len().saturating_mul(ELEMENT_BYTES / 2);
        if by_length <= self.share.limit() / 64 { by_length } else { text.len() + ELEMENT_BYTES * count_values(text) }
    }

    /// Starts a job if the share has space for it now.
    pub fn try_job(&self, bytes: usize) -> Option<Job<'_>> {
        let lease = if bytes > MAX_UNLEASED_BYTES { Some(self.share.try_take(bytes).ok()?) } else { None };
        Some(Job { _lease: lease, _overdraft: None })
    }

    /// Starts a job. Those that do not fit block and run one at a time, because a cache may never return its memory.
    pub fn job(&self, bytes: usize) -> Job<'_> {
        self.try_job(bytes).unwrap_or_else(|| {
            let overdraft = self.overdraft.lock();
            let mut lease = self.share.empty();
            lease.resize(bytes);
            Job { _lease: Some(lease), _overdraft: Some(overdraft) }
        })
    }

    /// Starts the job of parsing a record with at most `max_values`.
    pub(crate) fn json_job(&self, text: &str, max_values: usize) -> Result<Job<'_>> {
        let most = max_values.saturating_mul(ELEMENT_BYTES).saturating_add(text.len());
        let bytes = self.json_bytes(text.as_bytes()).min(most);
        if bytes > self.max_job_bytes() {
            return Err(SchemaError::Record(too_large(bytes, self.max_job_bytes())));
        }
        Ok(self.job(bytes))
    }

    /// Converts a record of `bytes`. `convert` gets the limit on its output: first one for usual records, so that they lease little.
    pub(crate) fn convert<T>(&self, bytes: usize, mut convert: impl FnMut(usize) -> Result<T>) -> Result<T> {
        let most = max_converted_bytes(bytes).min(self.max_job_bytes());
        let usual = bytes.saturating_mul(16).max(MAX_UNLEASED_BYTES).min(most);
        let mut attempt = |max_bytes| {
            let _job = self.job(max_bytes);
            convert(max_bytes)
        };
        attempt(usual).or_else(|error| if usual < most { attempt(most) } else { Err(error) })
    }
}

fn too_large(bytes: usize, limit: usize) -> String {
    format!("it needs about {} KiB of memory, and the node's memory limit allows {} KiB", bytes >> 10, limit >> 10)
}

/// Long descriptions take far less memory than as many bytes of declarations.
fn estimate_schema(text: &str) -> usize {
    if !text.contains(['{', '[', '"', ';']) {
        // A Protobuf descriptor in base64.
        return text.len() * ELEMENT_BYTES / 8;
    }

    let elements = text.bytes().filter(|byte| matches!(byte, b'{' | b'[' | b',' | b'=' | b';')).count();
    2 * text.len() + ELEMENT_BYTES * elements + elements.saturating_mul(long_names(text)).min(MAX_NAMES_BYTES)
}

/// What long names can add to each qualified name or URL, which has at most one name from each level of nesting.
fn long_names(text: &str) -> usize {
    let mut longest = [0; MAX_NESTING + 1];
    let mut depth = 0;
    let mut length = 0_usize;
    for byte in text.bytes() {
        length = if byte.is_ascii_whitespace() || b"\"{},;".contains(&byte) { 0 } else { length + 1 };
        longest[depth] = length.saturating_sub(SHORT_NAME_BYTES).max(longest[depth]);
        match byte {
            b'{' => depth = MAX_NESTING.min(depth + 1),
            b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    longest.iter().sum()
}

/// Counts the separators outside the strings.
fn count_values(json: &[u8]) -> usize {
    let mut count = 1;
    let mut is_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_string = !is_string,
            b'{' | b'[' | b',' if !is_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Codec, Format, Frame};

    fn smallest() -> Memory {
        Memory::new(Budget::new(Some(128 << 20)).share(Use::Schemas))
    }

    fn codec(format: Format, text: &str) -> Result<Codec> {
        Codec::within(&smallest(), format, text, References::default())
    }

    #[test]
    fn a_schema_with_many_elements_or_long_names_is_refused_before_it_is_parsed() {
        let record = |namespace: usize, fields: usize| {
            let fields = Vec::from_iter((0..fields).map(|index| format!(r#"{{"name":"f{index}","type":"int"}}"#)));
            format!(r#"{{"type":"record","name":"{}.R","fields":[{}]}}"#, "n".repeat(namespace), fields.join(","))
        };
        let fits = |text: String| codec(Format::Avro, &text).is_ok();

        assert_eq!([record(40, 1000), record(40, 10_000), record(4000, 1000)].map(fits), [true, false, false]);
    }

    #[test]
    fn a_record_that_grows_beyond_a_job_is_refused() {
        let json = codec(Format::Json, "{}").unwrap();
        let values = |count: usize| format!("[{}0]", "0,".repeat(count));
        let check = |text: String| {
            let record = [b"\0\0\0\0\x01", text.as_bytes()].concat();
            [
                json.check(Frame::parse(&record, None).unwrap().unwrap(), 1 << 20).is_ok(),
                json.encode_text(&text).is_ok(),
            ]
        };
        assert_eq!(
            [values(10_000), format!("{:?}", values(100_000)), values(100_000)].map(check),
            [[true; 2], [true; 2], [false; 2]]
        );

        let item = format!(
            r#"{{"type":"record","name":"R","fields":[{{"name":"f","type":"string","default":"{}"}}]}}"#,
            "x ".repeat(5000)
        );
        let avro = codec(Format::Avro, &format!(r#"{{"type":"array","items":{item}}}"#)).unwrap();
        let encodes = |count| avro.encode_text(&format!("[{}{{}}]", "{},".repeat(count))).is_ok();
        assert_eq!([100, 1000].map(encodes), [true, false]);
    }
}
