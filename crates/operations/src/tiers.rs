//! Which records are local and which are remote. The offsets come from ListOffsets, and the rest from Milena's tagged
//! fields in DescribeLogDirs.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Error, Target, TopicPartition, check};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::messages::describe_log_dirs_request::RemoteQuery;
use milena_protocol::messages::describe_log_dirs_response::{BackupReport, RemoteReport};
pub use milena_protocol::messages::describe_log_dirs_response::{RecoveryPoint, RemoteGap, RemoteSegment};

use crate::{abbreviate, offsets};

/// The tiers are an addition to other output, which must not wait long for them.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// A backup is overdue after three intervals and this time, for which it may wait for other brokers.
const BACKUP_GRACE_MS: i64 = 45_000;

/// The offsets at which a partition's tiers start and end, according to its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The log start offset.
    pub start: i64,
    /// The first offset on the leader's disk.
    pub local_start: i64,
    /// The offset after the last remote record, if there is one.
    pub remote_end: Option<i64>,
}

impl Bounds {
    fn new(start: i64, local_start: i64, last_tiered: Option<i64>) -> Self {
        // A new leader does not know the last tiered offset, and Kafka still reports one that has expired.
        let end = last_tiered.map_or(local_start, |last| local_start.max(last.saturating_add(1)));
        Self { start, local_start: local_start.max(start), remote_end: (end > start).then_some(end) }
    }
}

/// The bounds of the partitions whose leaders report them.
pub async fn bounds(admin: &Admin, partitions: &[TopicPartition]) -> BTreeMap<TopicPartition, Bounds> {
    let list =
        |partitions, spec| Box::pin(async move { offsets::list(&admin.within(TIMEOUT), partitions, spec).await });
    let local = list(partitions.to_vec(), OffsetSpec::EarliestLocal).await;
    let available = Vec::from_iter(local.keys().cloned());
    // The log start is read later, so that records that have just expired do not look remote.
    let (starts, tiered) =
        tokio::join!(list(available.clone(), OffsetSpec::Earliest), list(available, OffsetSpec::LatestTiered));
    let all = local.into_iter().filter_map(|(partition, local_start)| {
        let bounds = Bounds::new(*starts.get(&partition)?, local_start, tiered.get(&partition).copied());
        Some((partition, bounds))
    });
    all.collect()
}

/// A tiered partition, according to its leader.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RemoteStatus {
    /// The size of the remote segments, before any compression by the layout.
    pub bytes: i64,
    /// The number of remote segments.
    pub segments: i64,
    /// The size of the rolled segments that are not copied.
    pub lag_bytes: i64,
    /// The number of those segments.
    pub lag_segments: i64,
    /// Why copies or deletions fail. It can be any text.
    pub error: Option<String>,
    /// Whether the leader serves no request until it has compared its log with the store.
    pub is_offline: bool,
    /// How far a restore would bring it back. Earlier releases do not report it.
    pub recovery_point: Option<RecoveryPoint>,
}

impl RemoteStatus {
    /// The committed records that the store lacks.
    pub fn rpo_records(&self) -> Option<i64> {
        self.recovery_point.as_ref().map(|point| point.high_watermark.saturating_sub(point.offset))
    }

    /// The age of the oldest of them.
    pub fn rpo_ms(&self) -> Option<i64> {
        self.recovery_point.as_ref().map(|point| point.age_ms)
    }
}

/// The cluster's backups, according to one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupStatus {
    /// Zero if the broker writes none.
    pub interval_ms: i64,
    /// The age of the newest.
    pub age_ms: i64,
    /// Why its last attempt has failed or is incomplete. It can be any text.
    pub problem: Option<String>,
    /// The number of a backup with offsets or schemas that the cluster has lost since.
    pub before_loss: Option<i64>,
}

/// The reports of the Milena brokers that have tiered storage.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RemoteReports {
    /// The URL of each broker's store.
    pub stores: BTreeMap<i32, String>,
    /// Why brokers cannot use `__remote_log_metadata`, or all of it.
    pub metadata_problems: BTreeMap<i32, String>,
    /// The partitions that they lead.
    pub partitions: BTreeMap<TopicPartition, RemoteStatus>,
    /// By broker.
    pub backups: BTreeMap<i32, BackupStatus>,
}

impl RemoteReports {
    pub(crate) fn add(&mut self, broker: i32, report: &RemoteReport<'_>) {
        self.stores.insert(broker, report.store.to_string());
        self.metadata_problems.extend(unless_empty(&report.problem).map(|problem| (broker, problem)));
        if let Some(BackupReport { interval_ms, age_ms, ref problem, before_loss }) = report.backups {
            let before_loss = (before_loss > 0).then_some(before_loss);
            self.backups
                .insert(broker, BackupStatus { interval_ms, age_ms, problem: unless_empty(problem), before_loss });
        }
        for it in &report.partitions {
            let status = RemoteStatus {
                bytes: it.bytes,
                segments: it.segments,
                lag_bytes: it.lag_bytes,
                lag_segments: it.lag_segments,
                error: unless_empty(&it.error),
                is_offline: it.is_offline,
                recovery_point: it.recovery_point.clone(),
            };
            self.partitions.insert(TopicPartition::new(&*it.topic, it.partition), status);
        }
    }

    /// The status of the broker that knows the newest backup, unless backups are off.
    pub fn newest_backup(&self) -> Option<&BackupStatus> {
        self.backups.values().filter(|it| it.interval_ms > 0).min_by_key(|it| it.age_ms)
    }

    /// Says that backups fail or are overdue.
    pub fn backup_problem(&self) -> Option<String> {
        let BackupStatus { age_ms, interval_ms, .. } = *self.newest_backup()?;
        let is_overdue = age_ms > interval_ms.saturating_mul(3).saturating_add(BACKUP_GRACE_MS);
        let overdue = is_overdue.then(|| format!("no backup was written for {} s", age_ms / 1000));
        let failing = self.backups.iter().find_map(|(broker, it)| {
            Some(format!("broker {broker} cannot back up the cluster to its store: {}", it.problem.as_ref()?))
        });
        overdue.into_iter().chain(failing).reduce(|overdue, failing| format!("{overdue}; {failing}"))
    }

    /// Names two brokers whose stores differ.
    pub fn disagreement(&self) -> Option<String> {
        let (first, store) = self.stores.first_key_value()?;
        // The prefix of Aiven's plugin ends with a slash.
        let (second, other) =
            self.stores.iter().find(|(_, it)| it.trim_end_matches('/') != store.trim_end_matches('/'))?;
        Some(format!("broker {first} uses {store}, but broker {second} uses {other}"))
    }

    /// The sum of a figure over the first `count` partitions of a topic, unless one is missing.
    pub fn topic_sum(&self, topic: &str, count: usize, figure: fn(&RemoteStatus) -> i64) -> Option<i64> {
        let status = |index| self.partitions.get(&TopicPartition::new(topic, index));
        (0..).take(count).try_fold(0i64, |sum, index| sum.checked_add(figure(status(index)?)))
    }

    /// The partitions whose copies or deletions fail, and the error of the first.
    pub fn failing(&self) -> Option<(String, String)> {
        let failing = self.partitions.iter().filter_map(|(name, it)| Some((name, it.error.as_deref()?)));
        let (names, errors): (Vec<_>, Vec<_>) = failing.unzip();
        let first = errors.first()?;
        // Its offsets and its remedy must not be taken for those of the others.
        let error =
            if errors.iter().all(|it| it == first) { (*first).to_owned() } else { format!("in {}, {first}", names[0]) };
        Some((abbreviate(names), error))
    }
}

/// The remote segments that a partition's leader reads from.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// By start offset. They overlap if different leaders have copied them.
    pub segments: Vec<RemoteSegment>,
    /// The offsets that are in neither tier.
    pub gaps: Vec<RemoteGap>,
}

/// Lists the remote segments of a partition. Returns `None` unless its leader is Milena with tiered storage.
pub async fn segments(admin: &Admin, at: &TopicPartition) -> Result<Option<Listing>, Error> {
    let query = RemoteQuery { topic: at.topic.to_string().into(), partition: at.partition, ..Default::default() };
    let leader = Target::Leader(&at.topic, at.partition);
    request(admin, leader, query, |report| Listing { segments: report.segments, gaps: report.gaps }).await
}

/// How far the verification of a remote segment has come.
#[derive(Debug, Clone, Default)]
pub struct Verification {
    /// The bytes that are verified.
    pub position: i64,
    next_offset: i64,
    /// The batches of the last step.
    pub batches: i64,
    /// The first defect, which ends the verification. It starts with the object's key and a colon.
    pub problem: Option<String>,
}

/// Has the leader verify more of a segment, for a few seconds. Returns `None` as [`segments`] does.
///
/// # Errors
/// OFFSET_OUT_OF_RANGE if the segment has expired. A failure of the store is an error too, and not a defect.
pub async fn verify(
    admin: &Admin,
    at: &TopicPartition,
    segment: &RemoteSegment,
    last: &Verification,
) -> Result<Option<Verification>, Error> {
    let query = RemoteQuery {
        probe: false,
        topic: at.topic.to_string().into(),
        partition: at.partition,
        segment_id: segment.id,
        position: last.position,
        next_offset: last.next_offset,
    };
    let read = |RemoteReport { position, next_offset, batches, problem, .. }: RemoteReport<'_>| Verification {
        position,
        next_offset,
        batches,
        problem: unless_empty(&problem),
    };
    request(admin, Target::Leader(&at.topic, at.partition), query, read).await
}

pub(crate) async fn request<T>(
    admin: &Admin,
    target: Target<'_>,
    query: RemoteQuery<'static>,
    read: fn(RemoteReport<'_>) -> T,
) -> Result<Option<T>, Error> {
    let request = DescribeLogDirsRequest { topics: Some(Vec::new()), remote: Some(query), ..Default::default() };
    let call = admin.client().call(target, &request).read(|response| {
        check(response.error_code, response.remote.as_ref().map(|report| &*report.problem))?;
        Ok(response.remote.map(read))
    });
    call.await
}

pub(crate) fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remote_tier_has_the_copied_offsets_that_have_not_expired() {
        assert_eq!(Bounds::new(0, 0, None).remote_end, None);
        assert_eq!(Bounds::new(0, 392, Some(587)).remote_end, Some(588));
        assert_eq!(Bounds::new(0, 392, None).remote_end, Some(392));
        assert_eq!(Bounds::new(700, 700, Some(699)).remote_end, None);
        assert_eq!(Bounds::new(9, 5, None), Bounds { start: 9, local_start: 9, remote_end: None });
    }
}
