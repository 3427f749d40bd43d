//! Replays all partitions of the metadata topic into the catalog, with one long poll for each leader.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use milena_metadata::{Endpoint, Image};
use milena_peers::topic_client::{Fetch, FetchPosition, Fetched, Route, TopicClient};
use milena_protocol::{ErrorCode, Uuid};
use milena_records::BatchError;
use milena_rpc::RpcError;
use milena_types::{BrokerId, LeaderEpoch};
use tokio::time::{Instant, sleep_until};

use super::client::{MetadataTopic, PURPOSE};
use crate::catalog::{Catalog, CatalogError, EndOffset, MetadataLog, TOPIC};

/// A consumer's default. A leader that stops waits for its long polls, even for those of closed connections.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Not zero, so that a leader without records for us causes no busy loop.
const MIN_WAIT: Duration = Duration::from_millis(10);
const MAX_BYTES: i32 = 4 << 20;
/// The catalog is locked while one partition's records are applied.
const MAX_PARTITION_BYTES: i32 = 256 << 10;
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

pub(super) struct Consumer<'a> {
    pub client: &'a MetadataTopic,
    pub catalog: &'a Catalog,
}

/// The metadata that the fetches depend on.
#[derive(PartialEq)]
struct Assignment {
    topic_id: Uuid,
    leaders: BTreeMap<Option<BrokerId>, Leader>,
}

#[derive(PartialEq)]
struct Leader {
    id: Option<BrokerId>,
    endpoint: Option<Endpoint>,
    partitions: Vec<(i32, LeaderEpoch)>,
}

/// A partition under one leader.
struct Followed {
    index: i32,
    leader_epoch: LeaderEpoch,
    /// The offset at which it becomes ready. A Fetch response does not tell whether its high watermark is stale.
    end: Option<EndOffset>,
    /// Whether it is ready and this leader has accepted its position, so that no caller waits for an empty response.
    may_wait: bool,
    retry_at: Instant,
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{}", CatalogError::Unavailable(*.0))]
    Code(ErrorCode),
    #[error("{TOPIC} is unavailable: {0}")]
    Rpc(RpcError),
    #[error("{TOPIC} has a corrupt batch: {0}")]
    Corrupt(#[from] BatchError),
}

impl From<ErrorCode> for FetchError {
    fn from(code: ErrorCode) -> Self {
        Self::Code(code)
    }
}

impl From<RpcError> for FetchError {
    fn from(error: RpcError) -> Self {
        if let RpcError::Code(code) = error { Self::Code(code) } else { Self::Rpc(error) }
    }
}

impl Consumer<'_> {
    pub(super) async fn run(&self) {
        let metadata = &self.client.metadata;
        loop {
            let assignment = self.assignment(&metadata.image());
            let follow = async {
                if let Some(Assignment { topic_id, leaders }) = &assignment {
                    self.catalog.set_topic(*topic_id, leaders.values().map(|leader| leader.partitions.len()).sum());
                    join_all(leaders.values().map(|leader| self.follow(*topic_id, leader))).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                () = metadata.wait_until(|image| self.assignment(image) != assignment) => {}
                () = follow => {}
            }
        }
    }

    fn assignment(&self, image: &Image) -> Option<Assignment> {
        let topic = image.topics().get(TOPIC)?;
        let mut leaders = BTreeMap::new();
        for (index, partition) in (0..).zip(&topic.partitions) {
            let leader = leaders.entry(partition.leader).or_insert_with(|| Leader {
                id: partition.leader,
                endpoint: partition.leader.and_then(|id| self.client.metadata.inter_broker_endpoint(id)),
                partitions: Vec::new(),
            });
            leader.partitions.push((index, partition.leader_epoch));
        }
        Some(Assignment { topic_id: topic.id, leaders })
    }

    /// Fetches from one leader, for ever. A partition that fails is left out for its own backoff.
    async fn follow(&self, topic_id: Uuid, leader: &Leader) {
        let MetadataTopic { env, metadata, .. } = self.client;
        let timeout = metadata.config().request_timeout();
        // Its connection closes with the assignment.
        let client = TopicClient::new(env, metadata, PURPOSE, Route::Listener);
        let retry_at = Instant::now();
        let followed = |&(index, leader_epoch)| Followed { index, leader_epoch, end: None, may_wait: false, retry_at };
        let mut partitions: Vec<_> = leader.partitions.iter().map(followed).collect();
        loop {
            let now = Instant::now();
            join_all(partitions.iter_mut().filter(|it| it.retry_at <= now).map(|it| self.find_end(it))).await;
            let (mut due, delayed): (Vec<_>, Vec<_>) = partitions.iter_mut().partition(|it| it.retry_at <= now);
            let deadline = delayed.iter().map(|it| it.retry_at).fold(now + MAX_WAIT.min(timeout / 2), Instant::min);
            if due.is_empty() {
                sleep_until(deadline).await;
                continue;
            }
            let request = self.request(topic_id, &due, deadline - now);
            if let Err(error) = self.fetch(&client, leader, &request, &mut due).await {
                due.into_iter().for_each(|partition| self.delay(partition, &error));
            }
        }
    }

    async fn find_end(&self, partition: &mut Followed) {
        if partition.end.is_none() && !self.catalog.position(partition.index).is_ready {
            match self.client.end_offset(partition.index).await {
                Ok(end) => partition.end = Some(end),
                Err(code) => self.delay(partition, &code.into()),
            }
        }
    }

    fn delay(&self, partition: &mut Followed, error: &FetchError) {
        let failing = self.client.note_failure(Some(partition.index), error);
        partition.retry_at = Instant::now() + (failing / 4).clamp(MIN_BACKOFF, MAX_BACKOFF);
        partition.may_wait = false;
        partition.end = None;
    }

    fn request(&self, topic_id: Uuid, due: &[&mut Followed], max_wait: Duration) -> Fetch {
        let positions = due.iter().map(|partition| {
            let position = self.catalog.position(partition.index);
            FetchPosition {
                index: partition.index,
                leader_epoch: partition.leader_epoch,
                offset: position.offset,
                last_epoch: position.last_epoch,
                end: None,
            }
        });
        let wait = if due.iter().all(|partition| partition.may_wait) { max_wait } else { Duration::ZERO };
        Fetch {
            topic_id,
            positions: positions.collect(),
            max_wait: wait.max(MIN_WAIT),
            max_bytes: MAX_BYTES,
            max_partition_bytes: MAX_PARTITION_BYTES,
        }
    }

    async fn fetch(
        &self,
        client: &TopicClient,
        leader: &Leader,
        request: &Fetch,
        due: &mut [&mut Followed],
    ) -> Result<(), FetchError> {
        let leader = leader.endpoint.as_ref().and(leader.id).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        for Fetched { index, records } in client.fetch(leader, request).await? {
            let Ok(found) = due.binary_search_by_key(&index, |it| it.index) else { continue };
            match self.apply(due[found], records.as_deref().map_err(|code| *code)).await {
                Ok(()) => self.client.note_success(index),
                Err(error) => self.delay(due[found], &error),
            }
        }
        Ok(())
    }

    async fn apply(&self, partition: &mut Followed, records: Result<&[u8], ErrorCode>) -> Result<(), FetchError> {
        let Followed { index, leader_epoch, end, .. } = *partition;
        if records == Err(ErrorCode::OFFSET_OUT_OF_RANGE) {
            self.catalog.restart_at(index, self.client.log_start_offset(index).await?);
        }
        self.catalog.replay(index, leader_epoch, records?, end)?;
        partition.may_wait = self.catalog.position(index).is_ready;
        Ok(())
    }
}
