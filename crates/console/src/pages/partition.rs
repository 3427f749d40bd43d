//! A partition's timeline: its segments, its watermarks and the position of each group.

use std::sync::Arc;

use askama::Template;
use milena_client::{Partition, Target, Topic, TopicPartition, check};
use milena_http::{Response, StatusCode};
use milena_operations::groups::PartitionLag;
use milena_operations::recovery::Election;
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
    is_active: bool,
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
    let segments = blocking(read).await?;
    let axis = Axis { start: segments.first().map_or(log.start, |it| it.base_offset.min(log.start)), end: log.high };
    let blocks = merge(&segments, segments.len().div_ceil(MAX_BLOCKS).max(1), log.high);
    let segments: Vec<_> = merge(&segments, 1, log.high).into_iter().rev().collect();
    let (segments, pager) = cx.paginate(&segments);
    let (bytes, groups) =
        (cx.cluster().sizes().await.get(&at).copied(), cx.cluster().groups().await.unwrap_or_default());
    let groups =
        groups.iter().filter_map(|it| Some((&*it.listing.id, it.partitions.iter().find(|it| it.partition == at)?)));
    let groups = groups.collect();
    let page = PartitionPage { cx, topic: &topic, partition, bytes, log, axis, blocks, segments, pager, groups };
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

/// Turns each run of `count` segments into a block. The last one ends at `end`.
fn merge(segments: &[Segment], count: usize, end: i64) -> Vec<Block> {
    let blocks = segments.chunks(count).enumerate().map(|(index, run)| {
        let next = segments.get((index + 1) * count);
        Block {
            start: run[0].base_offset,
            end: next.map_or(end.max(run[0].base_offset), |next| next.base_offset),
            bytes: run.iter().map(|segment| segment.bytes.cast_signed()).sum(),
            max_timestamp: run.iter().filter_map(|segment| segment.max_timestamp).max(),
            count: run.len(),
            is_active: next.is_none(),
        }
    });
    blocks.collect()
}
