//! The result of replaying a prefix of the log.

use std::fmt::Display;
use std::time::Duration;

use milena_protocol::Uuid;
use milena_records::{Batch, CompressionError, Decompressor, RecordError, Records, batches};
use milena_types::{BrokerId, LeaderEpoch, Offset};
use parking_lot::RwLock;

use super::batch::{Marker, Sequence};
use super::limits::{Limits, MAX_RECORDS_BYTES};
use crate::state::State;

/// Limit on the wait for other nodes' claims.
const MAX_CLAIM: Duration = Duration::from_secs(5);
const MAX_CLAIMS: usize = 64;
/// Further skipped records are only counted.
const MAX_LOGGED_SKIPS: u64 = 20;

/// The place of the next read.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    pub topic_id: Uuid,
    pub offset: Offset,
    pub last_epoch: Option<LeaderEpoch>,
}

#[derive(Default)]
pub(super) struct Replay {
    pub state: State,
    /// Whether it has once reached the end of the log.
    pub is_loaded: bool,
    pub position: Position,
    /// Grows with every batch that makes an earlier decision stale.
    pub revision: u64,
    /// That of the next write. `None` if the log has no write of Milena's.
    pub sequence: Option<Sequence>,
    /// The nonce of this node's last write, and the revision that it was applied to.
    pub own_write: Option<(u64, u64)>,
    pub skipped_records: u64,
    /// Whether it has skipped a record that a node with more memory may have applied.
    pub is_incomplete: bool,
    /// At least the size of the state.
    pub max_state_bytes: usize,
    /// Whether the state has reached its limit. It then takes no further record.
    is_full: bool,
    /// The nodes that wait for their turn, with the monotonic time at which it ends.
    claims: Vec<(BrokerId, Duration)>,
}

impl Replay {
    /// Applies whole batches on the node `own_id`. Returns false if compaction has overtaken a loaded state, which may
    /// then have missed a tombstone.
    pub(super) fn extend(
        replay: &RwLock<Self>,
        bytes: &[u8],
        own_id: BrokerId,
        now: Duration,
        limits: &Limits,
    ) -> bool {
        let mut decompressor = Decompressor::new(MAX_RECORDS_BYTES).within(&limits.decompression);
        for batch in batches(bytes).flatten() {
            let records = batch.records(&mut decompressor);
            let mut replay = replay.write();
            if replay.is_loaded && replay.position.offset + i64::from(batch.count()) < Offset(batch.next_offset()) {
                return false;
            }
            if !batch.is_control()
                && let Err(error) = records.and_then(|records| replay.apply(&batch, records, own_id, now, limits))
            {
                replay.is_incomplete |= matches!(error, RecordError::Compression(CompressionError::OutOfMemory { .. }));
                replay.revision += 1;
                replay.skip(batch.base_offset(), &error);
            }
            replay.sequence = Sequence::after(&batch).or(replay.sequence);
            replay.position.offset = Offset(batch.next_offset());
            replay.position.last_epoch = LeaderEpoch::from_wire(batch.partition_leader_epoch());
        }
        true
    }

    /// Whether the log has a schema, or a write of Milena's.
    pub(super) fn is_registry_topic(&self) -> bool {
        self.sequence.is_some() || self.state.subject_count() > 0
    }

    /// Whether the topic holds the records of an application that only shares its name.
    pub(super) fn is_foreign(&self) -> bool {
        self.skipped_records > 0 && !self.is_registry_topic()
    }

    /// The node whose turn it is to write, if one has claimed it.
    pub(super) fn claimant(&self, now: Duration) -> Option<BrokerId> {
        self.claims.iter().find(|(_, end)| now < *end).map(|(node, _)| *node)
    }

    fn apply(
        &mut self,
        batch: &Batch<'_>,
        records: Records<'_>,
        own_id: BrokerId,
        now: Duration,
        limits: &Limits,
    ) -> Result<(), RecordError> {
        let revision = self.revision;
        for record in records {
            let record = record?;
            let key = record.key.unwrap_or_default();
            let is_new = Offset(record.offset(batch)) >= self.position.offset;
            let fits = is_new && self.make_space(key, record.value.unwrap_or_default(), limits);
            match Marker::parse(key, record.value.filter(|_| fits)) {
                _ if !is_new => {}
                _ if !fits => self.skip(record.offset(batch), &"the node's memory limit leaves no space for it"),
                Some(Marker::Claim { node, duration }) => {
                    self.add_claim(node, duration, now);
                    continue;
                }
                Some(Marker::Write { node, nonce }) => {
                    self.claims.retain(|(claimant, _)| *claimant != node);
                    if node == own_id {
                        self.own_write = Some((nonce, revision));
                    }
                }
                None => {
                    if let Err(error) =
                        self.state.apply(record.offset(batch), key, record.value, record.timestamp(batch))
                    {
                        self.skip(record.offset(batch), &error);
                    }
                }
            }
            self.revision = revision + 1;
        }
        Ok(())
    }

    /// Accounts for a record before it is parsed, and returns whether it may be.
    fn make_space(&mut self, key: &[u8], value: &[u8], limits: &Limits) -> bool {
        let bytes = limits.schemas.json_bytes(key) + limits.schemas.json_bytes(value);
        if self.is_full || bytes > limits.schemas.share().limit() {
            // A record without this field is no registry's.
            const FIELD: &[u8] = b"keytype";
            self.is_incomplete |= key.windows(FIELD.len()).any(|part| part == FIELD);
            return false;
        }

        if self.max_state_bytes + bytes > limits.replayed_bytes() {
            self.max_state_bytes = self.state.bytes();
            // The margin keeps the counts rare.
            self.is_full = self.max_state_bytes > limits.replayed_bytes() / 8 * 7;
        }
        self.max_state_bytes += bytes;
        true
    }

    fn add_claim(&mut self, node: BrokerId, duration: Duration, now: Duration) {
        self.claims.retain(|(claimant, end)| now < *end && *claimant != node);
        if self.is_loaded && self.claims.len() < MAX_CLAIMS {
            let start = self.claims.last().map_or(now, |(_, end)| *end);
            self.claims.push((node, start.saturating_add(duration).min(now + MAX_CLAIM)));
        }
    }

    fn skip(&mut self, offset: i64, error: &dyn Display) {
        self.skipped_records += 1;
        if self.skipped_records <= MAX_LOGGED_SKIPS {
            tracing::warn!(offset, %error, "the schema registry skips a record of _schemas");
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};
    use milena_records::{BatchBuilder, Compression};
    use milena_schema::Memory;

    use super::*;

    /// Replays one batch for each value, on a node with 128 MiB.
    fn replayed(keytype: &str, values: impl Iterator<Item = String>) -> Replay {
        let budget = Budget::new(Some(128 << 20));
        let decompression = budget.share(Use::Decompression).clone();
        let limits = Limits { schemas: Memory::new(budget.share(Use::Schemas)), decompression };
        let replay = RwLock::default();
        for (offset, value) in (0..).zip(values) {
            let key = format!(r#"{{{keytype}"subject":"s{offset}","version":1}}"#);
            let mut builder = BatchBuilder::new().base_offset(offset).compression(Compression::Zstd, 1);
            builder.push(0, Some(key.as_bytes()), Some(value.as_bytes()), &[]);
            assert!(Replay::extend(&replay, &builder.build().unwrap(), BrokerId(1), Duration::ZERO, &limits));
        }
        replay.into_inner()
    }

    #[test]
    fn records_beyond_the_memory_are_skipped_and_noted() {
        const SCHEMA: &str = r#""keytype":"SCHEMA","#;
        let schema = |id: usize, bytes: usize| format!(r#"{{"id":{id},"schema":"{}"}}"#, "x".repeat(bytes));
        let dense = || format!(r#"{{"id":1,"schema":"","more":[{}0]}}"#, "0,".repeat(400_000));

        for first in [schema(1, 20 << 20), dense()] {
            let replay = replayed(SCHEMA, [first, schema(2, 10)].into_iter());
            assert!(replay.is_incomplete && replay.state.schema_count() == 1);
        }
        assert!(!replayed("", [dense()].into_iter()).is_incomplete);

        let replay = replayed(SCHEMA, (1..50).map(|id| schema(id, 1 << 20)));
        assert!(replay.is_incomplete && (28..=33).contains(&replay.state.schema_count()));
    }
}
