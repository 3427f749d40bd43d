//! A partition's timeline: its segments, its watermarks and the position of each group.

use std::sync::Arc;

use askama::Template;
use milena_client::{Partition, Target, Topic, TopicPartition, check};
use milena_http::{Response, StatusCode};
use milena_operations::groups::PartitionLag;
use milena_operations::recovery::Election;
use milena_operations::tiers::{self, Bounds, RemoteSegment};
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use crate::context::{Context, Pager};
use crate::error::{PageError, Result};
use crate::figures::Figure;
use crate::options::Segment;
use crate::records::fetch::blocking;

/// With more segments, a block of the drawing stands for several.
const MAX_BLOCKS: usize = 100;
/// The share of the timeline that a block needs for its labels.
const MIN_LABELLED_SHARE: f64 = 0.085;

#[derive(Template)]
#[template(path = "partition.html")]
struct PartitionPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    partition: &'a Partition,
    bytes: Option<i64>,
    log: Watermarks,
    bounds: Option<Bounds>,
    local_count: usize,
    remote_count: usize,
    axis: Axis,
    blocks: Vec<Block>,
    /// Newest first.
    segments: &'a [Block],
    pager: Pager,
    groups: Vec<(&'a str, &'a PartitionLag)>,
}

#[derive(Template)]
#[template(path = "offline_partition.html")]
struct OfflinePage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    partition: &'a Partition,
    error: PageError,
    election: Election,
}

struct Watermarks {
    start: i64,
    stable: i64,
    high: i64,
}

/// One segment, or several adjacent ones.
struct Block {
    start: i64,
    end: i64,
    bytes: i64,
    max_timestamp: Option<i64>,
    count: usize,
    state: State,
}

/// The stages of a segment's life.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Active,
    Closed,
    /// In both tiers.
    Copied,
    Remote,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Closed => "closed",
            Self::Copied => "copied",
            Self::Remote => "remote",
        }
    }

    /// The CSS class of its badge.
    fn tone(self) -> &'static str {
        match self {
            Self::Active => "note",
            Self::Closed => "",
            Self::Copied => "ok",
            Self::Remote => "series-1",
        }
    }
}

impl Block {
    /// The time of day of the newest record.
    fn clock(&self) -> String {
        self.max_timestamp.time().split([' ', '.']).nth(1).unwrap_or_default().to_owned()
    }
}

/// Maps offsets to SVG lengths.
struct Axis {
    start: i64,
    end: i64,
}

impl Axis {
    fn share(&self, offset: i64) -> f64 {
        ((offset - self.start) as f64 / (self.end - self.start).max(1) as f64).clamp(0.0, 1.0)
    }

    fn x(&self, offset: &i64) -> String {
        self.width(&self.start, offset)
    }

    fn width(&self, from: &i64, to: &i64) -> String {
        format!("{:.2}%", 100.0 * (self.share(*to) - self.share(*from)).max(0.0))
    }

    /// Whether a label goes on the left of its offset.
    fn is_late(&self, offset: &i64) -> bool {
        self.share(*offset) > 0.5
    }

    fn has_room(&self, block: &Block) -> bool {
        self.share(block.end) - self.share(block.start) >= MIN_LABELLED_SHARE
    }
}

/// The partition that the request names.
pub(super) fn named_partition(cx: &Context, topic: &Topic) -> Result<TopicPartition> {
    Ok(TopicPartition::new(Arc::clone(&topic.name), find(cx, topic)?.index))
}

/// As [`named_partition`], but fails at once where a request to the leader would time out.
pub(super) fn online_partition(cx: &Context, topic: &Topic) -> Result<TopicPartition> {
    let at = named_partition(cx, topic)?;
    let reason = match topic.leader(at.partition) {
        Some(id) if cx.status().responds(&id) => return Ok(at),
        Some(id) => format!("its leader, broker {id}, does not respond"),
        None => "it has no leader".to_owned(),
    };
    Err(PageError::new(StatusCode::BAD_GATEWAY, format!("{at} is offline: {reason}.")))
}

fn find<'t>(cx: &Context, topic: &'t Topic) -> Result<&'t Partition> {
    let index = cx.params.required_number("partition")?;
    topic.partition(index).ok_or_else(|| PageError::not_found(format!("{} has no partition {index}.", topic.name)))
}

pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let (partition, at) = (find(cx, &topic)?, named_partition(cx, &topic)?);
    // This needs Describe on the topic, and so guards the segments.
    let log = match watermarks(cx, &topic).await {
        Err(error) if error.is_outage() => {
            let election = cx.status().reports.elections.get(&at).cloned().unwrap_or_default();
            return cx.live_page(&at.to_string(), &OfflinePage { cx, topic: &topic, partition, error, election });
        }
        log => log?,
    };
    let (node, replica) = (cx.options.node.clone(), at.clone());
    let read = move || Ok(node.and_then(|node| node.segments(&replica.topic, replica.partition)).unwrap_or_default());
    let local = blocking(read).await?;
    let (bounds, remote) = Box::pin(remote_tier(cx, &at)).await;
    let mut segments = remote_blocks(&remote, &local);
    segments.extend(local_blocks(&local, bounds.and_then(|it| it.remote_end), log.high));
    let axis = Axis { start: segments.first().map_or(log.start, |it| it.start.min(log.start)), end: log.high };
    let blocks = merge(&segments);
    segments.reverse();
    let (segments, pager) = cx.paginate(&segments);
    let (bytes, groups) =
        (cx.cluster().sizes().await.get(&at).copied(), cx.cluster().groups().await.unwrap_or_default());
    let groups =
        groups.iter().filter_map(|it| Some((&*it.listing.id, it.partitions.iter().find(|it| it.partition == at)?)));
    let groups = groups.collect();
    let page = PartitionPage {
        cx,
        topic: &topic,
        partition,
        bytes,
        log,
        bounds,
        local_count: local.len(),
        remote_count: remote.len(),
        axis,
        blocks,
        segments,
        pager,
        groups,
    };
    cx.live_page(&at.to_string(), &page)
}

async fn watermarks(cx: &Context, topic: &Topic) -> Result<Watermarks> {
    const EARLIEST: i64 = -2;
    const LATEST: i64 = -1;
    let at = online_partition(cx, topic)?;
    let admin = cx.cluster().part();
    let mut offsets = [0; 3];
    // The high watermark is read before the last stable offset, so that new records do not look like an open transaction.
    for (offset, (timestamp, isolation_level)) in offsets.iter_mut().zip([(EARLIEST, 0), (LATEST, 0), (LATEST, 1)]) {
        let partitions = vec![ListOffsetsPartition { partition_index: at.partition, timestamp, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: (&*at.topic).into(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, isolation_level, topics, ..Default::default() };
        let read =
            admin.client().call(Target::Leader(&at.topic, at.partition), &request).versions(2..).read(|response| {
                let found = response.topics.first().and_then(|topic| topic.partitions.first());
                let found = found.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
                check(found.error_code, None).map(|()| found.offset)
            });
        *offset = read.await?;
    }
    let [start, high, stable] = offsets;
    Ok(Watermarks { start, stable: stable.min(high), high })
}

/// The bounds of the tiers, which Kafka reports too, and the remote segments, which only Milena does.
async fn remote_tier(cx: &Context, at: &TopicPartition) -> (Option<Bounds>, Vec<RemoteSegment>) {
    let admin = cx.cluster().part();
    let bounds = tiers::bounds(&admin, std::slice::from_ref(at)).await.remove(at);
    if !cx.status().reports.remote.partitions.contains_key(at) {
        return (bounds, Vec::new());
    }
    (bounds, tiers::segments(&admin, at).await.ok().flatten().unwrap_or_default().segments)
}

/// A block for each remote segment that adds offsets below the local ones, without the overlaps.
fn remote_blocks(segments: &[RemoteSegment], local: &[Segment]) -> Vec<Block> {
    let limit = local.first().map_or(i64::MAX, |first| first.base_offset);
    let mut blocks = Vec::<Block>::new();
    for segment in segments {
        let start = segment.start_offset;
        let end = limit.min(segment.last_offset.saturating_add(1));
        if end <= blocks.last().map_or(start, |last| last.end.max(start)) {
            continue;
        }
        if let Some(last) = blocks.last_mut() {
            last.end = last.end.min(start);
        }
        let max_timestamp = Some(segment.max_timestamp).filter(|time| *time >= 0);
        blocks.push(Block { start, end, bytes: segment.bytes, max_timestamp, count: 1, state: State::Remote });
    }
    blocks
}

/// A block for each local segment. The last one ends at `end`.
fn local_blocks(segments: &[Segment], remote_end: Option<i64>, end: i64) -> impl Iterator<Item = Block> {
    segments.iter().enumerate().map(move |(index, segment)| {
        let next = segments.get(index + 1).map(|next| next.base_offset);
        Block {
            start: segment.base_offset,
            end: next.unwrap_or(end.max(segment.base_offset)),
            bytes: segment.bytes.cast_signed(),
            max_timestamp: segment.max_timestamp,
            count: 1,
            state: match next {
                None => State::Active,
                Some(_) if next <= remote_end => State::Copied,
                Some(_) => State::Closed,
            },
        }
    })
}

/// Joins segments of the same tier into about [`MAX_BLOCKS`] blocks.
fn merge(segments: &[Block]) -> Vec<Block> {
    let tiers = segments.chunk_by(|one, next| (one.state == State::Remote) == (next.state == State::Remote));
    let blocks = tiers.flat_map(|tier| tier.chunks(segments.len().div_ceil(MAX_BLOCKS))).map(|run| Block {
        start: run[0].start,
        bytes: run.iter().map(|segment| segment.bytes).sum(),
        max_timestamp: run.iter().filter_map(|segment| segment.max_timestamp).max(),
        count: run.len(),
        ..run[run.len() - 1]
    });
    blocks.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_remote_segments_are_drawn_once_and_end_at_the_local_ones() {
        let remote = [(0, 9), (2, 7), (5, 14), (18, 24), (25, 29)].map(|(start_offset, last_offset)| RemoteSegment {
            start_offset,
            last_offset,
            ..Default::default()
        });
        let local = [20, 30, 40].map(|base_offset| Segment { base_offset, bytes: 1, max_timestamp: None });
        let blocks = remote_blocks(&remote, &local).into_iter().chain(local_blocks(&local, Some(30), 45));
        let drawn = Vec::from_iter(blocks.map(|it| format!("{}..{} {}", it.start, it.end, it.state.name())));
        assert_eq!(
            drawn.join(", "),
            "0..5 remote, 5..15 remote, 18..20 remote, 20..30 copied, 30..40 closed, 40..45 active"
        );
    }
}
