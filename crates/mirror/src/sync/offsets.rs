//! The offsets of a group in either cluster, and the requests that read them.

use std::collections::BTreeMap;

use milena_coordinator::group::MIRROR_EPOCH;
use milena_peers::controller_channel::check;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use milena_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use milena_protocol::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, OffsetFetchRequest, OffsetFetchResponse,
};

use super::view::ByTopic;

/// The first version of OffsetFetch that reports pending transactional offsets (Kafka 2.5).
const FIRST_STABLE_VERSION: i16 = 7;
/// The first version of OffsetFetch with several groups (Kafka 3.0).
pub(super) const FIRST_BATCHED_VERSION: i16 = 8;
/// The last version of OffsetFetch with topic names.
pub(super) const LAST_FETCH_VERSION: i16 = 9;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub id: String,
    pub is_share: bool,
}

/// A committed offset, or the start offset of a share partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Position {
    /// Negative if there is none.
    pub offset: i64,
    pub metadata: String,
    pub error: ErrorCode,
    /// Whether a share partition has no lag.
    pub is_drained: bool,
    /// Whether a local offset is recorded as a mirror's. Earlier releases record nothing.
    pub is_mirrored: bool,
}

impl Position {
    pub(super) fn new(offset: i64, metadata: Option<&str>, error_code: i16) -> Self {
        Self {
            offset,
            metadata: metadata.unwrap_or_default().to_owned(),
            error: ErrorCode(error_code),
            is_drained: false,
            is_mirrored: false,
        }
    }

    /// A committed offset. Only the response to [`all_local`] marks copies.
    pub(super) fn committed(offset: i64, leader_epoch: i32, metadata: Option<&str>, error_code: i16) -> Self {
        Self { is_mirrored: leader_epoch == MIRROR_EPOCH, ..Self::new(offset, metadata, error_code) }
    }

    /// A coordinator keeps the start offset from before the last acknowledgement. Without lag, the true one lies between
    /// the end offsets that were read before and after it.
    pub(super) fn advance_if_drained(&mut self, before: Option<i64>, after: Option<i64>) {
        if self.is_drained && self.error.is_none() && self.offset >= 0 {
            self.offset = self.offset.max(before.min(after).unwrap_or(0));
            if Some(self.offset) < after {
                self.error = ErrorCode::UNSTABLE_OFFSET_COMMIT;
            }
        }
    }

    /// Whether the true offset may be higher, as when a transaction is about to replace it.
    pub(super) fn is_unstable(&self) -> bool {
        self.error == ErrorCode::UNSTABLE_OFFSET_COMMIT
    }
}

pub(super) type Offsets = ByTopic<BTreeMap<i32, Position>>;

pub(super) fn positions(offsets: &Offsets) -> impl Iterator<Item = &Position> {
    offsets.values().flat_map(BTreeMap::values)
}

fn all_of(group: &Group) -> OffsetFetchRequestGroup<'_> {
    OffsetFetchRequestGroup { group_id: group.id.as_str().into(), topics: None, ..Default::default() }
}

/// Asks a coordinator of this cluster for all offsets, and for which of them are copies.
pub(super) fn all_local(group: &Group) -> OffsetFetchRequestGroup<'_> {
    OffsetFetchRequestGroup { member_epoch: MIRROR_EPOCH, ..all_of(group) }
}

/// An old version takes only one group.
pub(super) fn fetch_request(groups: &[Group], require_stable: bool, version: i16) -> OffsetFetchRequest<'_> {
    let require_stable = require_stable && version >= FIRST_STABLE_VERSION;
    if version >= FIRST_BATCHED_VERSION {
        OffsetFetchRequest { groups: groups.iter().map(all_of).collect(), require_stable, ..Default::default() }
    } else {
        OffsetFetchRequest { group_id: groups[0].id.as_str().into(), topics: None, groups: Vec::new(), require_stable }
    }
}

pub(super) fn fetched(response: &OffsetFetchResponse<'_>, version: i16, id: &str) -> Result<Offsets, ErrorCode> {
    // The two layouts have different types with the same fields.
    macro_rules! read {
        ($group:expr) => {{
            check($group.error_code)?;
            let mut offsets = Offsets::new();
            for topic in &$group.topics {
                offsets.entry((*topic.name).into()).or_default().extend(topic.partitions.iter().map(|it| {
                    let metadata = it.metadata.as_deref();
                    let position =
                        Position::committed(it.committed_offset, it.committed_leader_epoch, metadata, it.error_code);
                    (it.partition_index, position)
                }));
            }
            Ok(offsets)
        }};
    }
    if version < FIRST_BATCHED_VERSION {
        return read!(response);
    }
    let group = response.groups.iter().find(|it| it.group_id == id).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    read!(group)
}

pub(super) fn share_request(id: &str) -> DescribeShareGroupOffsetsRequest<'_> {
    let group = DescribeShareGroupOffsetsRequestGroup { group_id: id.into(), topics: None };
    DescribeShareGroupOffsetsRequest { groups: vec![group] }
}

pub(super) fn share_offsets(response: &DescribeShareGroupOffsetsResponse<'_>) -> Result<Offsets, ErrorCode> {
    let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
    check(group.error_code)?;
    let mut offsets = Offsets::new();
    for topic in &group.topics {
        let all = topic.partitions.iter().map(|it| {
            (
                it.partition_index,
                Position { is_drained: it.lag == 0, ..Position::new(it.start_offset, None, it.error_code) },
            )
        });
        offsets.entry((*topic.topic_name).into()).or_default().extend(all);
    }
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use milena_protocol::{Message, Writer};

    use super::*;

    #[test]
    fn a_share_partition_without_lag_starts_at_an_end_that_was_read_before() {
        let cases = [
            (true, 2, Some(5), 5, false),
            (true, 2, Some(4), 4, true),
            (true, 2, Some(9), 5, false),
            (true, 2, None, 2, true),
            (true, -1, Some(5), -1, false),
            (false, 2, Some(5), 2, false),
        ];
        for (is_drained, start, before, offset, is_unstable) in cases {
            let mut position = Position { is_drained, ..Position::new(start, None, 0) };
            position.advance_if_drained(before, Some(5));
            assert_eq!((position.offset, position.is_unstable()), (offset, is_unstable), "{start}, {before:?}");
        }
    }

    #[test]
    fn the_request_for_all_offsets_fits_every_version() {
        let groups = [Group { id: "g".into(), is_share: false }];
        for version in 2..=LAST_FETCH_VERSION {
            let request = fetch_request(&groups, true, version);
            assert_eq!(request.require_stable, version >= 7);
            request.encode(&mut Writer::new(), version).unwrap();
        }
    }

    #[test]
    fn a_response_with_an_error_or_without_the_group_is_not_an_empty_group() {
        let loading = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        assert_eq!(fetched(&OffsetFetchResponse { error_code: loading.0, ..Default::default() }, 5, "g"), Err(loading));
        assert!(fetched(&OffsetFetchResponse::default(), 8, "g").is_err());
        assert_eq!(fetched(&OffsetFetchResponse::default(), 7, "g"), Ok(Offsets::new()));
    }
}
