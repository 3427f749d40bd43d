//! One connection to a leader at the source, with its fetch session. It never reconnects: its partitions are looked up
//! and compared again instead.

mod compaction;
mod lookups;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_memory::Use;
use milena_metadata::PartitionId;
use milena_protocol::messages::fetch_response::PartitionData;
use milena_protocol::messages::{FetchRequest, MetadataRequest};
use milena_protocol::{ApiKey, ErrorCode, Uuid};
use milena_replica::fetcher::FetchSession;
use milena_rpc::{NodeApiVersions, Peer, RpcError, decode_response};
use milena_types::Offset;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::checkpoints;
use super::continuity::Reading;
use super::copier::{Copier, Failure, Round};
use super::pace::{MAX_FETCH_BYTES, MIN_FETCH_BYTES, next_limit};
use super::queues::{Leader, Queues};
use crate::context::{Context, SourceError, metadata_request};

/// From this version on, a Fetch names topics by id (KIP-516).
const FETCH_BY_ID: i16 = 13;
/// Also the longest wait of a partition that joins the session.
const MAX_WAIT_MS: i32 = 500;
/// After a small response, records may gather for this long. Both clusters then handle fewer requests.
const LINGER: Duration = Duration::from_millis(10);
/// A partition whose records take longer to commit leaves the session, so that the others go on.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Added to the request timeout once a response has begun, so that a slow link is not taken for a dead one.
const TRANSFER_TIME: Duration = Duration::from_secs(20);
/// The pause between two scans of all partitions, which also reach the idle ones.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// A scan that waits for an absent controller holds up the copying.
const FAILED_SCAN_INTERVAL: Duration = Duration::from_secs(20);
/// Caps the delay that the source's quota asks for.
const MAX_QUOTA_DELAY: Duration = Duration::from_secs(300);

/// Copies until the leader has no partitions left, or the connection fails.
pub(super) async fn run(context: &Context, queues: &Queues, leader: Leader) {
    let mut partitions = Partitions::default();
    let ended = async { Link::open(context, queues, &leader, &mut partitions).await?.run().await }.await;
    let inbox = queues.inboxes.borrow_mut().remove(&leader);
    if let Err(error) = ended {
        let failure = Failure::Unreachable(error.to_string().into());
        for mut copier in partitions.take_all().chain(inbox.into_iter().flatten()) {
            copier.is_misled |= matches!(error, SourceError::Unlisted);
            queues.fail(copier, &failure);
        }
    }
}

/// The partitions of a session, by their local ids.
#[derive(Default)]
struct Partitions {
    session: FetchSession,
    copiers: BTreeMap<PartitionId, Copier>,
    /// The name and the source's id of each local topic id, and the reverse.
    names: BTreeMap<Uuid, (String, Uuid)>,
    by_name: BTreeMap<String, Uuid>,
    by_source_id: BTreeMap<Uuid, Uuid>,
    /// When the last request was sent whose response would have named every partition with new records.
    confirmed_ms: Option<i64>,
}

impl Partitions {
    fn insert(&mut self, copier: Copier) {
        let partition = &copier.assignment.partition;
        let local_id = partition.topic.id;
        let source_id = copier.route.topic_id.unwrap_or(Uuid::ZERO);
        if self.names.get(&local_id).is_none_or(|(_, known)| *known != source_id) {
            self.names.insert(local_id, (partition.topic.name.clone(), source_id));
            self.by_source_id.insert(source_id, local_id);
            if self.by_name.insert(partition.topic.name.clone(), local_id).is_some() {
                // The source must not forget the new topic's partitions in place of the old one's.
                self.session.restart();
            }
        }
        self.session.set(partition.id(), copier.position());
        self.copiers.insert(partition.id(), copier);
    }

    fn remove(&mut self, id: PartitionId) -> Option<Copier> {
        self.session.remove(id);
        self.copiers.remove(&id).inspect(|copier| copier.leave(self.confirmed_ms))
    }

    fn take_all(&mut self) -> impl Iterator<Item = Copier> {
        std::mem::take(&mut self.copiers).into_values().inspect(|copier| copier.leave(self.confirmed_ms))
    }

    fn request(&mut self, max_bytes: usize) -> FetchRequest<'_> {
        let mut request: FetchRequest<'_> = self.session.request(MAX_FETCH_BYTES as i32);
        let at_source =
            |id| self.names.get(&id).map(|(name, id)| (name.as_str().into(), *id)).expect("`insert` has named it");
        request.topics.iter_mut().for_each(|it| (it.topic, it.topic_id) = at_source(it.topic_id));
        request.forgotten_topics_data.iter_mut().for_each(|it| (it.topic, it.topic_id) = at_source(it.topic_id));
        let max_wait_ms = if self.session.is_new() { 0 } else { MAX_WAIT_MS };
        FetchRequest { max_wait_ms, min_bytes: 1, max_bytes: max_bytes as i32, is_mirror: true, ..request }
    }
}

impl Drop for Partitions {
    fn drop(&mut self) {
        self.take_all().for_each(drop);
    }
}

struct Link<'a> {
    context: &'a Context,
    queues: &'a Queues,
    leader: &'a Leader,
    partitions: &'a mut Partitions,
    peer: Peer,
    versions: Arc<NodeApiVersions>,
    generation: u64,
}

/// A partition of a response, without a borrow of its frame.
struct Entry {
    id: PartitionId,
    error: ErrorCode,
    reading: Reading,
    records: std::ops::Range<usize>,
}

impl<'a> Link<'a> {
    /// Connects, and checks the cluster id on this very connection.
    async fn open(
        context: &'a Context,
        queues: &'a Queues,
        leader: &'a Leader,
        partitions: &'a mut Partitions,
    ) -> Result<Self, SourceError> {
        let mut peer = context.client()?.peer().with_transfer_time(TRANSFER_TIME);
        let versions = peer.connect(&leader.host, leader.port).await?;
        let version = versions.highest(ApiKey::METADATA, &(4..=12))?;
        let frame = peer.call_connected(&metadata_request([]), version).await?;
        context.check_cluster(decode_response::<MetadataRequest<'_>>(&frame, version)?.cluster_id.as_deref())?;
        Ok(Self { context, queues, leader, partitions, peer, versions, generation: queues.generation.get() })
    }

    async fn run(mut self) -> Result<(), SourceError> {
        let env = &self.context.host.env;
        let memory = env.memory(Use::Mirrors).divide();
        let mut limit = next_limit(0, 0, Duration::ZERO, memory.bytes());
        let mut next_scan = Instant::now();
        loop {
            if self.queues.unlisted.borrow_mut().remove(self.leader) {
                return Err(SourceError::Unlisted);
            }
            let joined = self.update_partitions();
            self.find_compaction(&joined).await?;
            self.find_epoch_ends(joined).await?;
            if self.partitions.copiers.is_empty() {
                return Ok(());
            }
            let started = Instant::now();
            let rate = self.context.mirror().throttle.and_then(|rate| usize::try_from(rate).ok());
            let mut received = self.fetch(rate.map_or(limit, |rate| rate.min(limit))).await?;
            limit = next_limit(limit, received, started.elapsed(), memory.bytes());
            if started >= next_scan {
                self.find_retained().await?;
                let pause = if self.renew_checkpoints().await { SCAN_INTERVAL } else { FAILED_SCAN_INTERVAL };
                next_scan = Instant::now() + pause;
            }
            if received < limit.min(MIN_FETCH_BYTES) / 2 {
                sleep_until(started + LINGER).await;
            }
            loop {
                let rate = self.context.mirror().throttle;
                let delay =
                    self.queues.throttle.borrow_mut().delay(std::mem::take(&mut received), rate, env.monotonic());
                if delay.is_zero() {
                    break;
                }
                sleep(delay.min(Duration::from_secs(1))).await;
            }
        }
    }

    /// Returns the partitions that have joined the session.
    fn update_partitions(&mut self) -> Vec<PartitionId> {
        if std::mem::replace(&mut self.generation, self.queues.generation.get()) != self.generation {
            let revoked = self.partitions.copiers.extract_if(.., |_, copier| copier.assignment.is_revoked());
            revoked.for_each(|(id, _)| self.partitions.session.remove(id));
        }
        let inbox = self.queues.inboxes.borrow_mut().get_mut(self.leader).map(std::mem::take);
        let mut joined = Vec::new();
        for mut copier in inbox.into_iter().flatten().filter(|copier| !copier.assignment.is_revoked()) {
            match copier.begin(&self.context.host.env) {
                Ok(()) => {
                    joined.push(copier.assignment.partition.id());
                    self.partitions.insert(copier);
                }
                Err(failure) => self.queues.fail(copier, &failure),
            }
        }
        joined
    }

    /// Returns whether the controller has stored all that were due.
    async fn renew_checkpoints(&self) -> bool {
        let Partitions { copiers, confirmed_ms, .. } = &*self.partitions;
        let due = copiers.values().filter_map(|copier| copier.renewed_checkpoint(*confirmed_ms));
        checkpoints::store(self.context, due.collect()).await
    }

    /// Sends one Fetch, appends its records, and waits for their commit. Returns their size.
    async fn fetch(&mut self, max_bytes: usize) -> Result<usize, RpcError> {
        let sent_ms = self.context.host.env.now_ms();
        let max_version = if self.leader.has_topic_ids { FETCH_BY_ID } else { FETCH_BY_ID - 1 };
        let version = self.versions.highest(ApiKey::FETCH, &(5..=max_version))?;
        let mut frame = self.peer.call_connected(&self.partitions.request(max_bytes), version).await?;
        let Some((entries, quota_delay)) = self.decode(&frame, version, sent_ms)? else { return Ok(0) };
        let round = Round { now_ms: self.context.host.env.now_ms(), confirmed_ms: self.partitions.confirmed_ms };
        let out_of_range = self.append(&entries, &mut frame, &round).await;
        drop(frame);
        if !out_of_range.is_empty() {
            self.find_ranges(out_of_range, &round).await?;
        }
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        for Entry { id, .. } in &entries {
            if let Some(copier) = self.partitions.copiers.get(id) {
                _ = timeout_at(deadline, copier.committed()).await;
                if copier.assignment.pending_start().is_some() {
                    self.queues.start_moved.notify_one();
                }
                self.step(*id, |copier| copier.settle());
            }
        }
        if quota_delay.is_zero() {
            self.partitions.confirmed_ms = Some(sent_ms);
        } else {
            sleep(quota_delay).await;
        }
        Ok(entries.iter().map(|entry| entry.records.len()).sum())
    }

    /// Appends the records of a response. Returns the partitions whose offsets are out of range.
    async fn append(&mut self, entries: &[Entry], frame: &mut [u8], round: &Round) -> Vec<PartitionId> {
        let mut out_of_range = Vec::new();
        let mut unstored = Vec::new();
        let mut waiting = Vec::new();
        for entry @ Entry { id, error, reading, records } in entries {
            let records = &mut frame[records.clone()];
            match *error {
                ErrorCode::NONE => self.step(*id, |copier| {
                    let Some(accepted) = copier.receive(reading, records, round)? else { return Ok(()) };
                    let Some(checkpoint) = accepted.checkpoint.clone() else {
                        return copier.apply(accepted, reading, records, round);
                    };
                    unstored.push((Arc::clone(&copier.assignment), checkpoint));
                    waiting.push((entry, accepted));
                    Ok(())
                }),
                ErrorCode::OFFSET_OUT_OF_RANGE => out_of_range.push(*id),
                code => self.step(*id, |_| Err(code.into())),
            }
        }

        // All partitions that need a checkpoint share one change of the metadata.
        checkpoints::store(self.context, unstored).await;
        for (Entry { id, reading, records, .. }, accepted) in waiting {
            self.step(*id, |copier| copier.apply(accepted, reading, &frame[records.clone()], round));
        }
        out_of_range
    }

    /// The partitions of a response, and the delay that the source's quota asks for. `None` if it has evicted the session.
    fn decode(&mut self, frame: &[u8], version: i16, sent_ms: i64) -> Result<Option<(Vec<Entry>, Duration)>, RpcError> {
        let response = decode_response::<FetchRequest<'_>>(frame, version)?;
        let Partitions { session, by_name, by_source_id, .. } = &mut *self.partitions;
        match ErrorCode(response.error_code) {
            ErrorCode::NONE => session.advance(response.session_id),
            ErrorCode::FETCH_SESSION_ID_NOT_FOUND | ErrorCode::INVALID_FETCH_SESSION_EPOCH if !session.is_new() => {
                session.restart();
                return Ok(None);
            }
            code => return Err(code.into()),
        }
        let mut entries = Vec::new();
        for topic in &response.responses {
            let local_id =
                if version >= FETCH_BY_ID { by_source_id.get(&topic.topic_id) } else { by_name.get(&*topic.topic) };
            let Some(local_id) = local_id else { continue };
            entries.extend(topic.partitions.iter().map(|data| Entry {
                id: (*local_id, data.partition_index),
                error: ErrorCode(data.error_code),
                reading: reading(data, sent_ms),
                records: data.records.and_then(|records| records.range_in(frame)).unwrap_or_default(),
            }));
        }
        // A second entry of a partition would be checked against a log end that the first is about to change.
        entries.sort_unstable_by_key(|entry| entry.id);
        entries.dedup_by_key(|entry| entry.id);
        let delay = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0));
        Ok(Some((entries, delay.min(MAX_QUOTA_DELAY))))
    }

    /// Advances a partition, or takes it out of the session.
    fn step(&mut self, id: PartitionId, step: impl FnOnce(&mut Copier) -> Result<(), Failure>) {
        let Some(copier) = self.partitions.copiers.get_mut(&id) else { return };
        match step(copier) {
            Ok(()) => self.partitions.session.set(id, copier.position()),
            Err(failure) => {
                self.partitions.remove(id).into_iter().for_each(|copier| self.queues.fail(copier, &failure))
            }
        }
    }
}

fn reading(data: &PartitionData<'_>, at_ms: i64) -> Reading {
    let [start, last_stable, end] = [data.log_start_offset, data.last_stable_offset, data.high_watermark].map(Offset);
    Reading { start, last_stable, end, written_ms: data.written_ms, at_ms }
}
