//! Decodes, formats and counts the records that `milena consume` writes to standard output.

use std::io::{ErrorKind, Write, stdout};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail};
use milena_client::{ConsumerRecord, ConsumerRecords};
use milena_operations::record_json::JsonPart;
use milena_schema::SchemaError;

use super::print::Printer;
use crate::output::{counted, escape, print_error, warn};
use crate::schemas::Decoder;

/// How long the output stays empty before the hint appears.
const HINT_DELAY: Duration = Duration::from_secs(2);
/// Keys and values that get a warning of their own when they cannot be decoded.
const MAX_WARNINGS: u64 = 10;
/// The size at which output is written before the batch ends. A decoded record can be far larger than its bytes.
const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// The destination of consumed records.
pub(crate) struct Sink {
    printer: Printer,
    decoders: [Option<Decoder>; 2],
    buffer: Vec<u8>,
    /// Records until `--count`. Zero after a failure.
    remaining: u64,
    undecodable: u64,
    failure: Option<Error>,
    hint: Option<(Instant, String)>,
}

impl Sink {
    /// `decoders` are those of keys and of values.
    pub(crate) fn new(printer: Printer, decoders: [Option<Decoder>; 2], count: Option<u64>) -> Self {
        let remaining = count.unwrap_or(u64::MAX);
        Self { printer, decoders, buffer: Vec::new(), remaining, undecodable: 0, failure: None, hint: None }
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

    /// Prints at most `limit` records, and returns how many were written. A failure closes the sink.
    pub(crate) fn write(&mut self, records: &ConsumerRecords, limit: usize) -> usize {
        let (mut written, mut formatted) = (0, 0);
        for record in records.iter().take(limit) {
            if !self.is_open() {
                break;
            }
            match self.decode(records, &record) {
                Ok(decoded) => self.printer.print(records, record, &decoded, &mut self.buffer),
                Err(error) => {
                    (self.remaining, self.failure) = (0, Some(error));
                    break;
                }
            }
            (formatted, self.remaining, self.hint) = (formatted + 1, self.remaining - 1, None);
            if self.buffer.len() >= MAX_BUFFERED_BYTES {
                if !self.flush() {
                    return written;
                }
                written = formatted;
            }
        }
        if self.flush() { formatted } else { written }
    }

    fn flush(&mut self) -> bool {
        let mut out = stdout().lock();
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
        let mut decoded = [JsonPart::Plain, JsonPart::Plain];
        for (index, (part, bytes)) in [("key", record.key), ("value", record.value)].into_iter().enumerate() {
            let (Some(decoder), Some(bytes)) = (&self.decoders[index], bytes) else { continue };
            let location = || format!("the {part} at offset {} of {}", record.offset, records.topic_partition());
            decoded[index] = JsonPart::Undecoded;
            match decoder.decode(records.topic(), bytes, record.headers) {
                Ok(Some(value)) => decoded[index] = JsonPart::Decoded(value.json, value.origin.to_json()),
                Ok(None) => {}
                Err(error @ (SchemaError::Unavailable(_) | SchemaError::Rejected(_))) => {
                    return Err(Error::new(error).context(location()));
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
        self.failure.map_or(Ok(()), Err)?;
        if self.undecodable > 0 {
            bail!("{} printed undecoded", counted(self.undecodable, "key or value was", "keys or values were"));
        }
        if let Some((_, hint)) = self.hint {
            print_error(&hint);
        }
        Ok(ExitCode::SUCCESS)
    }
}
