//! Runs the [`ForkSearch`] of a partition, whose probes take its place in the fetch session.

use std::sync::Arc;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_response::PartitionData;
use milena_types::Offset;

use super::{FollowedPartitions, PartitionError, Round};
use crate::fetcher::fork::{ForkSearch, Likeness, batch_at, compare};
use crate::fetcher::session::PartitionId;
use crate::partition::follower::{FetchPosition, Truncation};
use crate::storage::TruncationRequest;

/// The errors of a leader that cannot serve the record of a probe.
const UNREADABLE: [ErrorCode; 4] = [
    ErrorCode::OFFSET_OUT_OF_RANGE,
    ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE,
    ErrorCode::CORRUPT_MESSAGE,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// The search in a log that ends at `end`.
#[derive(Clone, Copy)]
pub(super) struct Probes {
    end: FetchPosition,
    search: ForkSearch,
}

impl FollowedPartitions {
    /// Where to fetch for a log that ends at `end`. A truncation starts the search again.
    pub(super) fn probe_or_end(&mut self, id: PartitionId, end: FetchPosition) -> FetchPosition {
        let followed = self.followed(id);
        // A member of the ISR was compared before it joined.
        if followed.is_matched || followed.is_in_sync || end.offset <= followed.partition.log().local_log_start_offset()
        {
            self.probes.remove(&id);
            return end;
        }

        let earlier = self.probes.get(&id).filter(|probes| probes.end.offset == end.offset);
        let search = earlier.map_or(ForkSearch::Last(end.offset - 1), |probes| probes.search);
        self.probes.insert(id, Probes { end, search });
        FetchPosition { offset: search.probe().unwrap_or(end.offset), ..end }
    }

    /// Applies the response for a partition that has a search.
    #[cold]
    pub(super) fn receive_probe(&mut self, id: PartitionId, data: &PartitionData<'_>, now_ms: i64, round: &mut Round) {
        let Probes { end, search } = self.probes[&id];
        let code = ErrorCode(data.error_code);
        let records = data.records.map_or(&[][..], |records| records.bytes());
        // The search has ended without a fork, so this response is for the log's end.
        let Some(probe) = search.probe() else {
            self.probes.remove(&id);
            return self.apply(id, end, data, records, now_ms, round);
        };

        let partition = Arc::clone(&self.followed(id).partition);
        let lacks_batch = matches!(
            milena_records::batches(records).next(),
            None | Some(Err(milena_records::BatchError::Truncated { .. }))
        );
        // Only a divergence from the log's real end truncates it: the leader may need the last record for a repair.
        let is_served = code == ErrorCode::NONE && data.diverging_epoch.epoch < 0;
        if is_served && lacks_batch && (records.is_empty() || round.has_appended) {
            // Either the response was full or throttled, or the leader's log ends at the probe.
            if Offset(data.high_watermark) <= probe {
                round.out_of_range.push((partition, end));
            }
            return;
        }
        if code != ErrorCode::NONE && !UNREADABLE.contains(&code) {
            return self.fail(id, &PartitionError::Leader(code));
        }
        round.has_appended |= !lacks_batch;

        let own = partition.log().read_batch(probe).unwrap_or_default();
        let pair = batch_at(&own, probe).zip(batch_at(records, probe));
        let likeness = pair.map_or(Likeness::Unknown, |(own, leaders)| compare(&own, &leaders));
        let start = partition.log().local_log_start_offset().max(Offset(data.log_start_offset));

        self.probes.remove(&id);
        match (search.advance(likeness, start), pair) {
            (ForkSearch::Found(offset), _) => {
                round.truncations.push(TruncationRequest {
                    partition,
                    from: end,
                    truncation: Truncation::Fork(offset),
                });
            }
            // The last batches are equal, and the rest of the response continues the log.
            (ForkSearch::NotFound, Some((_, last))) if likeness == Likeness::Same => {
                self.apply(id, end, data, &records[last.size()..], now_ms, round);
            }
            (search, _) => {
                self.probes.insert(id, Probes { end, search });
                self.delay(id, Duration::ZERO);
            }
        }
    }
}
