//! Validates the records of a produced batch and decides how it is stored: unchanged, with a patched header, or
//! recompressed with another codec. The partition lock is not held. Headers and checksums are validated in `check`.

use std::borrow::Cow;
use std::cell::RefCell;

use milena_memory::Share;
use milena_protocol::ErrorCode;
use milena_records::validate::{RecordShape, walk, walk_each};
use milena_records::{
    Batch, BatchMut, Compression, CompressionError, Compressor, Decompressor, NO_PRODUCER_EPOCH, NO_PRODUCER_ID,
    RebuildError, RebuildTarget, RecordError, TimestampType, max_whole_bytes, rebuild,
};

use milena_replica::settings::{MAX_DECOMPRESSED_BYTES, RecordRules};

use super::schemas::{self, RegistryView};

/// Maximum number of record errors listed, across all requests that are processed together.
const MAX_REJECTED_RECORDS: usize = 10_000;
/// Maximum ratio of decompressed to received bytes.
const MAX_RATIO: usize = 32;
/// Maximum bytes that a reactor decompresses for requests processed together, while its other connections wait.
const MAX_INLINE_DECOMPRESSED_BYTES: u64 = 4 << 20;
/// The same for one batch. A worker begins a larger one again, so this also limits the work that is wasted.
const MAX_INLINE_BATCH_BYTES: u64 = 1 << 20;
/// Both limits are divided by this for gzip, which takes that much longer than the other codecs.
const GZIP_SLOWDOWN: u64 = 4;
/// A rewritten record can grow by this much, because its timestamp then counts from the delete horizon.
const MAX_GROWTH_BYTES: u64 = 10;
/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

const RECORDS_REJECTED: &str = "Some records were rejected; the batch is not stored";
const OUT_OF_MEMORY: &str = "Uncompressed, the batch is larger than the broker can hold to compact or convert it, which is about 3 % of its \
     memory limit; send smaller batches, or raise that limit";
const TIMESTAMPS_REJECTED: &str = "One or more records have been rejected due to invalid timestamp";

/// How much work the validating thread may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValidationBudget {
    /// On a reactor. Work beyond the budget is handed to a worker.
    Short,
    /// On a worker, one request at a time. Work beyond the budget is rejected.
    Long,
}

/// Codec contexts that are reused across batches, and the remaining budget of the requests being processed. A batch of
/// a few kilobytes can decompress to a huge size.
pub(super) struct Validator {
    decompressor: Decompressor,
    compressor: Compressor,
    budget: ValidationBudget,
    /// Limit on decompressed bytes.
    max_bytes: u64,
    /// The largest batch that the node can compact or recompress.
    max_whole_bytes: usize,
    /// The decompressor's output count when the budget was reset.
    produced_before: u64,
    /// How many more record errors may be listed.
    listed_left: usize,
}

impl Validator {
    pub(super) fn new() -> Self {
        Self {
            decompressor: Decompressor::new(0),
            compressor: Compressor::new(),
            budget: ValidationBudget::Long,
            max_bytes: MAX_DECOMPRESSED_BYTES as u64,
            max_whole_bytes: usize::MAX,
            produced_before: 0,
            listed_left: MAX_REJECTED_RECORDS,
        }
    }

    /// Resets the budget for new requests. `bytes` is their total size, and `listed` is the number of record errors
    /// they already have.
    pub(super) fn begin(&mut self, budget: ValidationBudget, bytes: usize, listed: usize) {
        self.budget = budget;
        self.max_bytes = match budget {
            ValidationBudget::Short => MAX_INLINE_DECOMPRESSED_BYTES,
            ValidationBudget::Long => MAX_DECOMPRESSED_BYTES.max(bytes.saturating_mul(MAX_RATIO)) as u64,
        };
        self.produced_before = self.decompressor.produced();
        self.listed_left = MAX_REJECTED_RECORDS - listed;
    }

    /// Whether a worker, with its larger budget, might accept the rejected batch.
    pub(super) fn is_budget_exhausted(&self, rejection: &Rejection) -> bool {
        self.budget == ValidationBudget::Short && rejection.error == ErrorCode::MESSAGE_TOO_LARGE
    }

    pub(super) fn is_on_reactor(&self) -> bool {
        self.budget == ValidationBudget::Short
    }

    /// The bytes that were decompressed since the budget was reset.
    pub(super) fn produced(&self) -> u64 {
        self.decompressor.produced() - self.produced_before
    }

    /// Decompression limit for the next batch. On a worker, the first batch gets the topic's full limit. Other batches
    /// share the remaining budget.
    fn limit(&self, batch: &Batch<'_>, rules: &RecordRules) -> usize {
        let topic_limit = rules.max_decompressed_bytes();
        let left = match (self.budget, self.produced()) {
            (ValidationBudget::Long, 0) => return topic_limit,
            (ValidationBudget::Long, produced) => self.max_bytes.saturating_sub(produced),
            (ValidationBudget::Short, produced) => {
                let slowdown = if batch.compression() == Some(Compression::Gzip) { GZIP_SLOWDOWN } else { 1 };
                (self.max_bytes / slowdown).saturating_sub(produced).min(MAX_INLINE_BATCH_BYTES / slowdown)
            }
        };
        topic_limit.min(usize::try_from(left).unwrap_or(topic_limit))
    }

    /// Runs `work` on one batch of a node with this share. Only a worker may wait for it: a reactor's batches are small.
    #[inline]
    pub(super) fn within<R>(&mut self, share: &Share, work: impl FnOnce(&mut Self) -> R) -> R {
        self.max_whole_bytes = max_whole_bytes(share);
        if self.budget == ValidationBudget::Long {
            self.decompressor.set_share(Some(share));
        }

        let result = work(self);
        if self.budget == ValidationBudget::Long {
            self.decompressor.set_share(None);
            if self.decompressor.release() {
                self.compressor = Compressor::new();
            }
        }
        result
    }

    /// Runs `work` with this thread's validator.
    pub(super) fn with<R>(work: impl FnOnce(&mut Self) -> R) -> R {
        thread_local!(static VALIDATOR: RefCell<Validator> = RefCell::new(Validator::new()));
        VALIDATOR.with_borrow_mut(work)
    }
}

/// A batch that may be stored.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Accepted {
    /// The recompressed batch, or `None` to store the received bytes.
    pub rebuilt: Option<Vec<u8>>,
    /// The log append time in ms, or `None` if the records keep their own timestamps.
    pub append_time: Option<i64>,
}

impl Accepted {
    /// The bytes to store for the `received` batch. If it has a log append time, `append_time` replaces it.
    pub(super) fn stored<'b>(&'b mut self, received: &'b mut [u8], append_time: Option<i64>) -> &'b mut [u8] {
        let stored = self.rebuilt.as_deref_mut().unwrap_or(received);
        if let (Some(own), Some(time)) = (&mut self.append_time, append_time) {
            *own = time;
            let mut header = BatchMut::parse(stored).expect("what was accepted is a whole batch");
            header.set_max_timestamp(TimestampType::LogAppendTime, time);
        }
        stored
    }
}

/// A batch that is not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Rejection {
    /// Error code for the response.
    pub error: ErrorCode,
    /// Error message, or `None` where Kafka gives none. The first record's message then takes its place.
    pub message: Option<&'static str>,
    /// The records that caused the error, if individual records did.
    pub records: Vec<RejectedRecord>,
}

/// A record that caused its batch to be rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RejectedRecord {
    /// Zero-based index in the batch.
    pub index: i32,
    /// Error message for this record.
    pub reason: Cow<'static, str>,
}

impl Rejection {
    /// The batch stays pending, and a worker validates it again. No client gets this error.
    pub(super) const DEFERRED: Self = Self::of_batch(ErrorCode::OPERATION_NOT_ATTEMPTED);

    const fn of_batch(error: ErrorCode) -> Self {
        Self { error, message: None, records: Vec::new() }
    }

    const fn out_of_memory() -> Self {
        Self { error: ErrorCode::MESSAGE_TOO_LARGE, message: Some(OUT_OF_MEMORY), records: Vec::new() }
    }
}

impl From<RecordError> for Rejection {
    fn from(error: RecordError) -> Self {
        Self::of_batch(match error {
            RecordError::Compression(CompressionError::LimitExceeded { .. }) => ErrorCode::MESSAGE_TOO_LARGE,
            RecordError::Compression(CompressionError::OutOfMemory { .. }) => return Self::out_of_memory(),
            RecordError::UnknownCodec(_) => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            _ => ErrorCode::INVALID_RECORD,
        })
    }
}

impl From<RebuildError> for Rejection {
    fn from(error: RebuildError) -> Self {
        match error {
            RebuildError::Records(error) => error.into(),
            RebuildError::Build(_) => Self::of_batch(ErrorCode::MESSAGE_TOO_LARGE),
        }
    }
}

/// Validates the records of `bytes`, a complete batch with a valid header, and converts it to its stored form. `now` is
/// the broker's time in ms.
///
/// # Errors
/// [`Rejection`]. The bytes are then unchanged.
pub(super) fn accept(
    bytes: &mut [u8],
    rules: &RecordRules,
    now: i64,
    validator: &mut Validator,
    registry: &mut RegistryView<'_>,
) -> Result<Accepted, Rejection> {
    let Ok(batch) = Batch::parse(bytes) else { return Err(Rejection::of_batch(ErrorCode::INVALID_RECORD)) };
    let source = batch.compression().ok_or(Rejection::of_batch(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE))?;
    let target = rules.codec.unwrap_or(source);
    // At a high level, even a small batch takes milliseconds to compress.
    if source != target && validator.budget == ValidationBudget::Short {
        return Err(Rejection::DEFERRED);
    }

    let newest = if source == target && trusted(&batch, rules, now) {
        batch.max_timestamp()
    } else {
        check(&batch, source == target, rules, now, validator, registry)?
    };

    let append_time = (rules.timestamp_type == TimestampType::LogAppendTime).then_some(now);
    let rebuilt = if source == target {
        None
    } else {
        let target = RebuildTarget { compression: target, level: rules.level, append_time };
        Some(rebuilt(&batch, target, rules, validator)?)
    };
    Ok(stamped(bytes, rebuilt, newest, append_time))
}

/// Whether the header is trusted, so that the records need no validation.
fn trusted(batch: &Batch<'_>, rules: &RecordRules, now: i64) -> bool {
    rules.trust_headers
        && !rules.keyed
        && batch.timestamp_type() == TimestampType::CreateTime
        && (rules.timestamp_type == TimestampType::LogAppendTime
            || all_in_window(batch.base_timestamp(), batch.max_timestamp(), rules, now))
}

/// Validates the records and returns their largest timestamp, at least [`NO_TIMESTAMP`]. Unless the batch is stored
/// `as_it_is`, its records are renumbered, so their offsets are not checked.
fn check(
    batch: &Batch<'_>,
    as_it_is: bool,
    rules: &RecordRules,
    now: i64,
    validator: &mut Validator,
    registry: &mut RegistryView<'_>,
) -> Result<i64, Rejection> {
    let limit = validator.limit(batch, rules);
    let decompressor = &mut validator.decompressor;
    decompressor.set_limit(limit);
    decompressor.set_max_record_size(rules.max_record_bytes);

    let summary = if rules.schemas.is_empty() {
        walk(batch, decompressor)?
    } else {
        schemas::walk(batch, &rules.schemas, registry, validator.budget, decompressor, &mut validator.listed_left)?
    };

    // The cleaner and a rebuild hold the whole batch.
    let whole_bytes =
        summary.records_size.max(batch.size() as u64) + MAX_GROWTH_BYTES * u64::from(batch.count().unsigned_abs());
    if (rules.keyed || !as_it_is) && whole_bytes > validator.max_whole_bytes as u64 {
        return Err(Rejection::out_of_memory());
    }

    let is_compressed = batch.compression() != Some(Compression::None);
    if as_it_is && is_compressed && !summary.offsets_sequential {
        return Err(Rejection::of_batch(ErrorCode::INVALID_RECORD));
    }

    // A log append time set by the client overrides the records' own timestamps.
    let (oldest, newest) = match batch.timestamp_type() {
        TimestampType::CreateTime => (summary.min_timestamp, summary.max_timestamp),
        TimestampType::LogAppendTime => (batch.max_timestamp(), batch.max_timestamp()),
    };
    let keys_fit = !rules.keyed || summary.keyed;
    let stamps_fit = match rules.timestamp_type {
        TimestampType::CreateTime => all_in_window(oldest, newest, rules, now) && !is_append_time(batch, newest, rules),
        TimestampType::LogAppendTime => batch.timestamp_type() == TimestampType::CreateTime,
    };
    // The summary only shows that a record may be invalid. A second pass decides, and finds the records.
    if !(keys_fit && stamps_fit) {
        reject_invalid_records(batch, rules, now, validator)?;
    }

    // Kafka can't rebuild a batch with such timestamps or producer fields, though it stores one that needs no rebuild.
    if !as_it_is && (oldest < NO_TIMESTAMP || !is_producer_whole(batch)) {
        return Err(Rejection::of_batch(ErrorCode::UNKNOWN_SERVER_ERROR));
    }
    Ok(newest.max(NO_TIMESTAMP))
}

/// Whether the batch has a producer id with an epoch and a sequence, or has no producer id and is not transactional.
fn is_producer_whole(batch: &Batch<'_>) -> bool {
    match batch.producer_id() {
        NO_PRODUCER_ID => !batch.is_transactional(),
        _ => batch.producer_epoch() != NO_PRODUCER_EPOCH && batch.base_sequence() >= 0,
    }
}

/// Whether all timestamps from `oldest` to `newest` are certainly within the topic's allowed range around `now`.
fn all_in_window(oldest: i64, newest: i64, rules: &RecordRules, now: i64) -> bool {
    oldest >= now.saturating_sub(rules.before_max_ms) && newest <= now.saturating_add(rules.after_max_ms)
}

/// Whether a timestamp is within the topic's allowed range around `now`. Differences wrap, as in Kafka.
fn in_window(timestamp: i64, rules: &RecordRules, now: i64) -> bool {
    let behind = now.wrapping_sub(timestamp);
    behind <= rules.before_max_ms && behind.wrapping_neg() <= rules.after_max_ms
}

/// Whether the client set a log append time that can't be treated as a create time.
fn is_append_time(batch: &Batch<'_>, timestamp: i64, rules: &RecordRules) -> bool {
    batch.timestamp_type() == TimestampType::LogAppendTime
        && (rules.timestamp_type == TimestampType::LogAppendTime || timestamp == NO_TIMESTAMP)
}

/// Scans for invalid records, and rejects the batch if it finds any.
#[cold]
fn reject_invalid_records(
    batch: &Batch<'_>,
    rules: &RecordRules,
    now: i64,
    validator: &mut Validator,
) -> Result<(), Rejection> {
    // `records` may stay empty although some are invalid, because only `listed_left` of them are listed.
    let mut records = Vec::new();
    let mut has_invalid_record = false;
    let mut has_invalid_timestamp = false;
    walk_each(batch, &mut validator.decompressor, |record| {
        if let Some(defect) = why_invalid(record, batch, rules, now) {
            has_invalid_record = true;
            has_invalid_timestamp |= defect != Defect::NullKey;
            if records.len() < validator.listed_left {
                records.push(RejectedRecord { index: record.index, reason: defect.message(rules, now) });
            }
        }
    })?;
    if !has_invalid_record {
        return Ok(());
    }

    validator.listed_left -= records.len();
    let (error, message) = if has_invalid_timestamp {
        (ErrorCode::INVALID_TIMESTAMP, TIMESTAMPS_REJECTED)
    } else {
        (ErrorCode::INVALID_RECORD, RECORDS_REJECTED)
    };
    Err(Rejection { error, message: Some(message), records })
}

/// How a record breaks the topic's rules.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Defect {
    NullKey,
    AppendTimeSet { timestamp: i64 },
    OutOfWindow { timestamp: i64 },
}

impl Defect {
    fn message(self, rules: &RecordRules, now: i64) -> Cow<'static, str> {
        match self {
            Self::NullKey => "A compacted topic needs a key in every record".into(),
            Self::AppendTimeSet { timestamp } => {
                format!("Timestamp {timestamp} has the type LogAppendTime, which only the broker sets").into()
            }
            Self::OutOfWindow { timestamp } => {
                let oldest = now.saturating_sub(rules.before_max_ms);
                let newest = now.saturating_add(rules.after_max_ms);
                format!("Timestamp {timestamp} is out of range. It should be within [{oldest}, {newest}]").into()
            }
        }
    }
}

/// The defect of a record of `batch` whose key or timestamp breaks the topic's rules.
fn why_invalid(record: &RecordShape, batch: &Batch<'_>, rules: &RecordRules, now: i64) -> Option<Defect> {
    if rules.keyed && record.key_length.is_none() {
        return Some(Defect::NullKey);
    }

    let timestamp = match batch.timestamp_type() {
        TimestampType::CreateTime => batch.base_timestamp().wrapping_add(record.timestamp_delta),
        TimestampType::LogAppendTime => batch.max_timestamp(),
    };
    if is_append_time(batch, timestamp, rules) {
        return Some(Defect::AppendTimeSet { timestamp });
    }

    let is_checked = rules.timestamp_type == TimestampType::CreateTime && timestamp != NO_TIMESTAMP;
    (is_checked && !in_window(timestamp, rules, now)).then_some(Defect::OutOfWindow { timestamp })
}

/// Recompresses a batch with the topic's codec.
fn rebuilt(
    batch: &Batch<'_>,
    target: RebuildTarget,
    rules: &RecordRules,
    validator: &mut Validator,
) -> Result<Vec<u8>, Rejection> {
    let mut out = Vec::with_capacity(batch.size());
    validator.decompressor.reserve(batch.size());
    let checked = validator.decompressor.produced();
    let size = rebuild(batch, target, &mut validator.decompressor, &mut validator.compressor, &mut out)?;
    // These bytes were already charged during validation.
    validator.produced_before += validator.decompressor.produced() - checked;

    if size > rules.max_batch_bytes {
        return Err(Rejection::of_batch(ErrorCode::MESSAGE_TOO_LARGE));
    }
    Ok(out)
}

/// Writes the timestamp type and max timestamp into the stored batch's header. The checksum is updated if they change.
fn stamped(bytes: &mut [u8], mut rebuilt: Option<Vec<u8>>, newest: i64, append_time: Option<i64>) -> Accepted {
    let stored = rebuilt.as_deref_mut().unwrap_or(bytes);
    let mut header = BatchMut::parse(stored).expect("both are whole batches: one was parsed, one was built");
    match append_time {
        Some(now) => header.set_max_timestamp(TimestampType::LogAppendTime, now),
        None => header.set_max_timestamp(TimestampType::CreateTime, newest),
    };
    Accepted { rebuilt, append_time }
}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
