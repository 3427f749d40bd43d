//! Milena's reports on tiered storage in DescribeLogDirs. The handler checks the rights. The futures are boxed, so that
//! they are not compiled in its crate.

use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_log_dirs_request::RemoteQuery;
use milena_protocol::messages::describe_log_dirs_response::{RemoteGap, RemotePartition, RemoteReport, RemoteSegment};
use milena_replica::partition::Partition;
use milena_types::Offset;
use tokio::time::timeout;

use crate::lineage::Lineage;
use crate::manager::RemoteLogManager;
use crate::metrics::shorten;
use crate::segment::{SegmentState, TopicIdPartition};
use crate::verify::{Cursor, gaps, is_defect};

/// A verification returns its position after this time, well within a client's timeout.
const VERIFY_TIME: Duration = Duration::from_secs(2);

/// A report.
pub type Report = RemoteReport<'static>;

/// An error code, and its cause if the code does not state it.
pub struct Failure(pub ErrorCode, pub Option<String>);

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self(code, None)
    }
}

/// The state of the metadata topic, the backups and the led partitions. It needs neither the store nor a log's lock.
pub fn status(remote: &RemoteLogManager) -> Report {
    let partitions = remote.metrics().statuses().into_iter().map(|(at, status)| {
        let effect = if status.is_gated { "offline until it is compared with the store: " } else { "" };
        RemotePartition {
            topic: at.topic.to_string().into(),
            partition: at.partition,
            bytes: status.remote.bytes.cast_signed(),
            segments: status.remote.segments.cast_signed(),
            lag_bytes: status.copy_lag.bytes.cast_signed(),
            lag_segments: status.copy_lag.segments.cast_signed(),
            is_offline: status.is_gated,
            recovery_point: remote.recovery_points.get((at.topic_id, at.partition)),
            error: status.failure.map(|it| shorten(format!("{effect}{}", it.message))).unwrap_or_default().into(),
        }
    });
    let health = remote.catalog().health();
    let problem = match health.error {
        Some(error) => error,
        None if health.skipped_records > 0 => format!("undecodable records were skipped: {}", health.skipped_records),
        None if health.losses > 0 => "it has lost records".to_owned(),
        None => String::new(),
    };
    let mut backups = remote.backups.report();
    backups.problem = shorten(backups.problem.into()).into();
    Report {
        backups: Some(backups),
        store: remote.store().to_string().into(),
        partitions: partitions.collect(),
        ..with_problem(problem)
    }
}

/// Checks that the store can be written, and that it has the earlier copies.
pub fn probe(remote: &RemoteLogManager) -> LocalBoxFuture<'_, Report> {
    Box::pin(probe_store(remote))
}

async fn probe_store(remote: &RemoteLogManager) -> Report {
    let passed = match remote.verifier().probe().await {
        Ok(()) => Report::default(),
        // Advice without a problem is a warning, which earlier releases ignore.
        Err(error) if error.is_warning() => Report { advice: error.to_string().into(), ..Report::default() },
        Err(error) => {
            let problem = format!("cannot {}: {}", error.step, error.cause);
            return Report { advice: error.advice.into(), ..with_problem(problem) };
        }
    };
    let Ok(Some(key)) = timeout(VERIFY_TIME, missing_sample(remote)).await else { return passed };
    let advice = "check that the bucket and prefix are the earlier ones; `milena log verify --topic NAME` lists the missing objects";
    Report { advice: advice.into(), ..with_problem(format!("cannot find {key}")) }
}

/// A wrong bucket or prefix can be written too, so this looks for the earliest copy that a led partition starts with.
async fn missing_sample(remote: &RemoteLogManager) -> Option<String> {
    let first = |at: &TopicIdPartition| {
        remote.catalog().segments(at).ok()?.iter().find(|it| it.state == SegmentState::CopyFinished).cloned()
    };
    let led = remote.metrics().statuses();
    let segment = led.iter().filter_map(|(at, _)| first(at)).min_by_key(|it| it.event_timestamp_ms)?;
    let key = remote.store().keys(&segment).ok()?.into_iter().next()?;
    let error = remote.store().objects().get(&key, 0..1).await.err()?;
    // It may have expired meanwhile.
    (error.kind() == ErrorKind::NotFound && first(&segment.partition)?.id == segment.id).then_some(key)
}

/// The readable segments of a led partition, and the gaps between them.
pub fn list(partition: &Partition, at: &TopicIdPartition, remote: &RemoteLogManager) -> Result<Report, ErrorCode> {
    // In this order, neither a local deletion nor a remote one looks like a gap.
    let local_start = partition.tiering().tiered_log().local_log_start;
    let known = remote.catalog().segments(at);
    let log = partition.tiering().tiered_log();
    let known = known.ok().filter(|_| log.has_all_epochs).ok_or(ErrorCode::REPLICA_NOT_AVAILABLE)?;
    let lineage = Lineage::new(&log.epochs, log.log_end);
    let finished = known.iter_from(log.log_start).filter(|it| it.state == SegmentState::CopyFinished);
    let readable: Vec<_> = finished.filter_map(|it| Some((it, lineage.shared(it)?))).collect();
    let segments = readable.iter().map(|(segment, shared)| RemoteSegment {
        id: segment.id,
        start_offset: segment.start_offset.0,
        last_offset: shared.end.0 - 1,
        bytes: segment.size.into(),
        max_timestamp: segment.max_timestamp_ms,
    });
    let gaps = gaps(readable.iter().map(|(_, shared)| shared.clone()), log.log_start..local_start);
    let gaps = gaps.iter().map(|gap| RemoteGap { start_offset: gap.start.0, last_offset: gap.end.0 - 1 });
    Ok(Report { segments: segments.collect(), gaps: gaps.collect(), ..Default::default() })
}

/// Verifies a segment from the query's position on, for a limited time.
pub fn verify<'a>(
    query: &'a RemoteQuery<'_>,
    at: &'a TopicIdPartition,
    remote: &'a RemoteLogManager,
) -> LocalBoxFuture<'a, Result<Report, Failure>> {
    Box::pin(verify_segment(query, at, remote))
}

async fn verify_segment(
    query: &RemoteQuery<'_>,
    at: &TopicIdPartition,
    remote: &RemoteLogManager,
) -> Result<Report, Failure> {
    let find = || {
        let known = remote.catalog().segments(at).map_err(|_| ErrorCode::REPLICA_NOT_AVAILABLE)?;
        let finished = known.get(query.segment_id).filter(|it| it.state == SegmentState::CopyFinished);
        finished.cloned().ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)
    };
    let position = query.position.try_into().map_err(|_| ErrorCode::INVALID_REQUEST)?;
    let cursor = Cursor { position, next_offset: Offset(query.next_offset), batches: 0 };
    let outcome = remote.verifier().verify(&*find()?, cursor, VERIFY_TIME).await;
    // The objects of a segment that has expired meanwhile are rightly missing.
    find()?;
    match outcome {
        Ok(cursor) => Ok(Report {
            position: cursor.position.cast_signed(),
            next_offset: cursor.next_offset.0,
            batches: cursor.batches.cast_signed(),
            ..Default::default()
        }),
        Err(error) if is_defect(&error) => Ok(with_problem(error.to_string())),
        Err(error) => Err(Failure(ErrorCode::UNKNOWN_SERVER_ERROR, Some(format!("the store has failed: {error}")))),
    }
}

/// A report of only a problem.
pub fn with_problem(problem: String) -> Report {
    Report { problem: shorten(problem).into(), ..Default::default() }
}
