//! Decodes, filters, formats and counts the records that `milena consume` writes to standard output.

use std::borrow::Cow;
use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use milena_client::{ConsumerRecord, ConsumerRecords};
use milena_operations::filter::Filter;
use milena_operations::record_json::JsonPart;
use milena_schema::{Part, SchemaError};

use super::decode::Decoders;
use super::print::Printer;
use super::schema_hint::SchemaHint;
use crate::output::{RecordOutput, counted, escape, print_error, warn};

/// How long the output stays empty before the hint appears.
const HINT_DELAY: Duration = Duration::from_secs(2);
/// Keys and values that get a warning of their own when they cannot be decoded.
const MAX_WARNINGS: u64 = 10;
/// The size at which output is written before the batch ends. A decoded record can be far larger than its bytes.
const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// The destination of consumed records.
pub(crate) struct Sink {
    printer: Printer,
    decoders: Decoders,
    schema_hint: SchemaHint,
    filter: Filter,
    buffer: Vec<u8>,
    /// Records until `--count`. Zero after a failure.
    remaining: u64,
    undecodable: u64,
    failure: Option<Error>,
    hint: Option<(Instant, String)>,
}

impl Sink {
    pub(super) fn new(
        printer: Printer,
        decoders: Decoders,
        schema_hint: SchemaHint,
        filter: Filter,
        count: Option<u64>,
    ) -> Self {
        let remaining = count.unwrap_or(u64::MAX);
        Self {
            printer,
            decoders,
            schema_hint,
            filter,
            buffer: Vec::new(),
            remaining,
            undecodable: 0,
            failure: None,
            hint: None,
        }
    }

    /// Whether more records are wanted.
    pub(crate) fn is_open(&self) -> bool {
        self.remaining > 0
    }

    /// Notes that reading starts at the end. If no record arrives, a hint suggests `remedy`.
    pub(crate) fn start_at_end(&mut self, remedy: &str) {
        let hint = format!(
            "milena: started at the end, and no record has arrived; for existing records use {}\n",
            escape(remedy)
        );
        self.hint = self.is_open().then(|| (Instant::now() + HINT_DELAY, hint));
    }

    /// Called after a poll without records.
    pub(crate) fn idle(&mut self) {
        if let Some((_, hint)) = self.hint.take_if(|(due, _)| *due <= Instant::now()) {
            print_error(&hint);
        }
    }

    /// Reads at most `limit` records, and returns how many were written or filtered out. A failure closes the sink.
    pub(crate) fn write(&mut self, records: &ConsumerRecords, limit: usize) -> usize {
        let (mut written, mut formatted) = (0, 0);
        for record in records.iter().take(limit) {
            if !self.is_open() {
                break;
            }
            self.schema_hint.check(records.topic(), &record);
            match self.decode(records, &record) {
                Ok(decoded) if self.matches(&record, &decoded) => {
                    self.printer.print(records, record, &decoded, &mut self.buffer);
                    self.remaining -= 1;
                }
                Ok(_) => {}
                Err(error) => {
                    (self.remaining, self.failure) = (0, Some(error));
                    break;
                }
            }
            formatted += 1;
            self.hint = None;
            if self.buffer.len() >= MAX_BUFFERED_BYTES {
                if !self.flush() {
                    return written;
                }
                written = formatted;
            }
        }
        if self.flush() { formatted } else { written }
    }

    fn matches(&self, record: &ConsumerRecord<'_>, [key, value]: &[JsonPart; 2]) -> bool {
        if self.filter.is_empty() {
            return true;
        }
        let key = key.json().or(record.key).map(Cow::Borrowed);
        let value = value.json().or(record.value).map(Cow::Borrowed);
        self.filter.matches(key.as_slice(), value.as_slice(), record.headers)
    }

    fn flush(&mut self) -> bool {
        let mut out = RecordOutput;
        let outcome = out.write_all(&self.buffer).and_then(|()| out.flush());
        self.buffer.clear();
        let Err(error) = outcome else { return true };
        self.remaining = 0;
        if error.kind() != ErrorKind::BrokenPipe {
            self.failure = Some(Error::new(error).context("standard output"));
        }
        false
    }

    /// Fails only if the registry does. A bad record must not block the records after it.
    fn decode(&mut self, records: &ConsumerRecords, record: &ConsumerRecord<'_>) -> Result<[JsonPart; 2]> {
        let mut decoded = [JsonPart::Undecoded, JsonPart::Undecoded];
        for (index, part) in [Part::Key, Part::Value].into_iter().enumerate() {
            let location =
                || format!("the {} at offset {} of {}", part.name(), record.offset, records.topic_partition());
            match self.decoders.decode(records.topic(), record, part) {
                Ok(json) => decoded[index] = json,
                Err(error)
                    if matches!(error.downcast_ref(), Some(SchemaError::Unavailable(_) | SchemaError::Rejected(_))) =>
                {
                    return Err(error.context(location()));
                }
                Err(error) => {
                    self.undecodable += 1;
                    if self.undecodable <= MAX_WARNINGS {
                        warn(&format!("{}: {error}", location()));
                    }
                }
            }
        }
        Ok(decoded)
    }

    /// Reports a failure, or the hint if nothing was printed.
    pub(crate) fn finish(self) -> Result<ExitCode> {
        self.schema_hint.finish();
        self.failure.map_or(Ok(()), Err)?;
        if self.undecodable > 0 {
            let action = if self.filter.is_empty() { "printed" } else { "searched" };
            bail!("{} {action} undecoded", counted(self.undecodable, "key or value was", "keys or values were"));
        }
        if let Some((_, hint)) = self.hint {
            print_error(&hint);
        }
        Ok(ExitCode::SUCCESS)
    }
}
