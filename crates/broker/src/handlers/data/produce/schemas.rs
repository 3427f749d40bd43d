//! Schema validation. A reactor only accepts batches whose ids the node already knows, and defers all others to a worker.
//! An id is rejected only after the node has caught up with the registry, because another node may have just registered it.

use std::sync::Arc;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_records::validate::{WalkSummary, walk_contents};
use milena_records::{Batch, Decompressor, Record};
use milena_replica::settings::SchemaRule;

use super::records::{RejectedRecord, Rejection, ValidationBudget};
use crate::schema_lookup::{SchemaId, SchemaLookup, SchemaStatus};

/// How long one request may occupy a worker. A pattern can take long for each of many small records.
pub(super) const MAX_VALIDATION_TIME: Duration = Duration::from_secs(10);
/// Validation of a batch ends at this many invalid records.
const MAX_INVALID_RECORDS: usize = 1000;
/// A message may quote the payload.
const MAX_MESSAGE_BYTES: usize = 512;
/// How many lookups are remembered within a batch.
const RECENT_LOOKUPS: usize = 8;

const UNAVAILABLE: &str = "The schema id cannot be validated, because the topic _schemas is unavailable";
const LATE: &str = "Schema validation took too long; send smaller batches";
const INVALID: &str = "Some records have failed schema validation";

/// The registry, for requests that are processed together.
#[derive(Default)]
pub(super) struct RegistryView<'a> {
    pub lookup: Option<&'a Arc<dyn SchemaLookup>>,
    pub catch_up: CatchUp,
    /// On a worker, whether the request has used up [`MAX_VALIDATION_TIME`].
    pub is_late: Option<&'a dyn Fn() -> bool>,
}

/// Whether the node has caught up with the registry since the requests arrived.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum CatchUp {
    #[default]
    NotNeeded,
    Needed,
    Done,
    Failed,
}

/// Walks over the records, and checks each against `rules`. At most `listed_left` invalid records are listed.
///
/// # Errors
/// A malformed or invalid record, an unavailable registry, or [`Rejection::DEFERRED`].
#[inline(never)]
pub(super) fn walk(
    batch: &Batch<'_>,
    rules: &[SchemaRule],
    registry: &mut RegistryView<'_>,
    budget: ValidationBudget,
    decompressor: &mut Decompressor,
    listed_left: &mut usize,
) -> Result<WalkSummary, Rejection> {
    let is_worker = budget == ValidationBudget::Long;
    if !is_worker && rules.iter().any(|rule| rule.checks_payload) {
        return Err(Rejection::DEFERRED);
    }

    let mut checker = Checker { registry, is_worker, recent: Default::default(), lookups: 0 };
    let mut records = Vec::new();
    let mut interruption = None;
    let summary = walk_contents(batch, decompressor, &mut |index, record| {
        if interruption.is_some() || records.len() == MAX_INVALID_RECORDS {
            return;
        }
        match rules.iter().try_for_each(|rule| checker.check(rule, record)) {
            Ok(()) => {}
            Err(Failure::Invalid(reason)) => records.push(RejectedRecord { index, reason: reason.into() }),
            Err(failure) => interruption = Some(failure),
        }
    })?;

    // An undecided id defers the whole batch, or fails it with a retriable error. Invalid records take
    // precedence over the time limit.
    match interruption {
        Some(Failure::Undecided) => return Err(undecided(&mut registry.catch_up)),
        _ if !records.is_empty() => {}
        Some(_) => return Err(Rejection { error: ErrorCode::REQUEST_TIMED_OUT, message: Some(LATE), records }),
        None => return Ok(summary),
    }

    records.truncate(*listed_left);
    records.shrink_to_fit();
    *listed_left -= records.len();
    Err(Rejection { error: ErrorCode::INVALID_RECORD, message: records.is_empty().then_some(INVALID), records })
}

/// Defers a batch until the node has caught up with the registry, which is tried once.
fn undecided(catch_up: &mut CatchUp) -> Rejection {
    if matches!(catch_up, CatchUp::Done | CatchUp::Failed) {
        // All producers retry this error, and know that the batch was not written.
        return Rejection { error: ErrorCode::NOT_ENOUGH_REPLICAS, message: Some(UNAVAILABLE), records: Vec::new() };
    }

    *catch_up = CatchUp::Needed;
    Rejection::DEFERRED
}

enum Failure {
    Undecided,
    Late,
    Invalid(String),
}

struct Checker<'a> {
    registry: &'a RegistryView<'a>,
    is_worker: bool,
    /// The latest results, by [`SchemaRule::is_key`] and id.
    recent: [Option<((bool, SchemaId), SchemaStatus)>; RECENT_LOOKUPS],
    lookups: usize,
}

impl Checker<'_> {
    fn check(&mut self, rule: &SchemaRule, record: &Record<'_>) -> Result<(), Failure> {
        let Some(bytes) = (if rule.is_key { record.key } else { record.value }) else { return Ok(()) };
        // As for a deserializer, the last header has precedence over an id in front of the payload.
        let name: &[u8] = if rule.is_key { b"__key_schema_id" } else { b"__value_schema_id" };
        let header = record.headers.iter().filter(|header| header.key == name).last().and_then(|header| header.value);
        let Some(id) = schema_id(header, bytes) else {
            let reason = if header.is_some() { "its schema id header is malformed" } else { "it has no schema id" };
            return Err(invalid(rule, reason));
        };

        if self.registry.is_late.is_some_and(|is_late| is_late()) {
            return Err(Failure::Late);
        }

        let has_caught_up = self.registry.catch_up == CatchUp::Done;
        match self.status(rule, id) {
            SchemaStatus::Registered(None) => Ok(()),
            SchemaStatus::Registered(Some(check)) => match check(bytes, header) {
                Some(reason) => Err(invalid(rule, &reason)),
                None => Ok(()),
            },
            SchemaStatus::Unregistered(reason) if has_caught_up => Err(invalid(rule, reason)),
            SchemaStatus::Unregistered(_) | SchemaStatus::Undecided => Err(Failure::Undecided),
        }
    }

    fn status(&mut self, rule: &SchemaRule, id: SchemaId) -> &SchemaStatus {
        let key = (rule.is_key, id);
        let found = self.recent.iter().position(|entry| entry.as_ref().is_some_and(|(other, _)| *other == key));
        let entry = &mut self.recent[found.unwrap_or(self.lookups % RECENT_LOOKUPS)];
        if found.is_none() {
            self.lookups += 1;
            *entry = self.registry.lookup.map(|lookup| (key, lookup.status(rule, id, self.is_worker)));
        }

        static NO_REGISTRY: SchemaStatus = SchemaStatus::Undecided;
        entry.as_ref().map_or(&NO_REGISTRY, |(_, status)| status)
    }
}

#[cold]
fn invalid(rule: &SchemaRule, reason: &str) -> Failure {
    let part = if rule.is_key { "key" } else { "value" };
    let reason = &reason[..reason.floor_char_boundary(MAX_MESSAGE_BYTES)];
    Failure::Invalid(format!("Schema validation of the record's {part} failed: {reason}"))
}

/// The id after the magic byte. Only a header can hold a GUID.
fn schema_id(header: Option<&[u8]>, bytes: &[u8]) -> Option<SchemaId> {
    match header.unwrap_or(bytes) {
        [0, rest @ ..] => rest.first_chunk().map(|id| SchemaId::Id(i32::from_be_bytes(*id))),
        [1, rest @ ..] if header.is_some() => rest.first_chunk().copied().map(SchemaId::Guid),
        _ => None,
    }
}

#[cfg(test)]
#[path = "schemas_tests.rs"]
mod tests;
