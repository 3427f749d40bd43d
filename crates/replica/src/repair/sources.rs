//! Fetches ranges from the other replicas, whatever their role.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_log::{Accepted, BatchCopy, Patch};
use milena_metadata::Image;
use milena_protocol::ErrorCode;
use milena_protocol::messages::FetchRequest;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use milena_protocol::messages::fetch_response::PartitionData;
use milena_rpc::{Peer, TcpConnector};
use milena_types::{BrokerId, Offset};

use super::engine::Replies;
use super::{ActionError, CLIENT_ID, Context};
use crate::partition::Partition;
use crate::space::Work;

/// The replica id with which followers serve a Fetch too.
const DEBUGGING: i32 = -2;
/// The first version with topic ids. Every supported broker has it.
const FETCH_VERSION: i16 = 13;
const MAX_FETCH_BYTES: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

/// The connections of one round of repairs.
pub(super) struct Sources<'s> {
    context: &'s Context,
    image: Image,
    /// `None` after a failure, so that a round waits at most once for each broker.
    peers: BTreeMap<BrokerId, Option<Peer>>,
}

impl<'s> Sources<'s> {
    pub(super) fn new(context: &'s Context) -> Self {
        Self { context, image: (context.image)(), peers: BTreeMap::new() }
    }

    /// The other replicas on registered brokers: the leader, the ISR, and then the rest.
    pub(super) fn of(&self, partition: &Partition) -> Vec<BrokerId> {
        let topic = self.image.topics().get_by_id(partition.topic.id);
        let Some(metadata) = topic.and_then(|topic| topic.partition(partition.index)) else { return Vec::new() };
        let is_source =
            |id: &BrokerId| *id != self.context.storage.node_id() && self.image.cluster().broker(*id).is_some();
        let mut sources = Vec::from_iter(metadata.replicas.iter().copied().filter(is_source));
        sources.sort_by_key(|id| (metadata.leader != Some(*id), !metadata.isr.contains(id)));
        sources
    }

    /// Extends a patch as far as one replica allows. Returns why it is then incomplete.
    pub(super) async fn fill(
        &mut self,
        source: BrokerId,
        partition: &Partition,
        patch: &mut Patch,
    ) -> Result<Replies, ActionError> {
        let mut reply = Replies::default();
        while let Some(offset) = patch.next_offset() {
            let max_bytes = patch.remaining_bytes().map_or(MAX_FETCH_BYTES, |left| left.min(MAX_FETCH_BYTES));
            let accept = |data: &PartitionData<'_>| {
                let records = data.records.map(|records| records.bytes()).filter(|bytes| !bytes.is_empty())?;
                Some(add_to_patch(partition, patch, records, Offset(data.high_watermark)))
            };

            match self.fetch(source, partition, offset, max_bytes, accept).await {
                Ok(Some(accepted)) => match accepted? {
                    Accepted::Progress => continue,
                    Accepted::Nothing => {}
                    Accepted::Uncommitted => reply.uncommitted = true,
                },
                Ok(None) => reply = self.explain(source, partition, offset, ErrorCode::NONE).await,
                Err(error) => reply = self.explain(source, partition, offset, error).await,
            }
            break;
        }
        Ok(reply)
    }

    /// Adds each replica's batch at `offset` to `copies`.
    pub(super) async fn fetch_copies(
        &mut self,
        partition: &Partition,
        offset: Offset,
        copies: &mut Vec<BatchCopy>,
    ) -> Replies {
        let mut replies = Replies::default();
        for source in self.of(partition) {
            let first = |data: &PartitionData<'_>| BatchCopy::first_of(data.records?.bytes());
            match self.fetch(source, partition, offset, 1, first).await.and_then(|copy| copy.ok_or(ErrorCode::NONE)) {
                Ok(copy) => copies.push(copy),
                Err(error) => replies.add(self.explain(source, partition, offset, error).await),
            }
        }
        replies
    }

    /// Finds out why a replica has returned no records.
    async fn explain(&mut self, source: BrokerId, partition: &Partition, offset: Offset, error: ErrorCode) -> Replies {
        let mut reply = Replies::default();
        match error {
            // Either its log or its committed records end here. A fetch of the next offset shows which.
            ErrorCode::NONE => {
                let next = self.fetch(source, partition, offset + 1, 1, |_| ()).await;
                reply.unavailable = !matches!(next, Err(ErrorCode::OFFSET_OUT_OF_RANGE | ErrorCode::CORRUPT_MESSAGE));
            }
            // The replica may have deleted the offset. A fetch at the high watermark returns its log start offset.
            ErrorCode::OFFSET_OUT_OF_RANGE => {
                let log_start = |data: &PartitionData<'_>| Offset(data.log_start_offset);
                let start = self.fetch(source, partition, partition.high_watermark(), 1, log_start).await;
                reply.log_start = start.ok().filter(|start| *start > offset);
            }
            // The replica has damage there too, which counts as lacking the records.
            ErrorCode::CORRUPT_MESSAGE => {}
            error => {
                tracing::debug!(%partition, %source, %error, "a replica serves no records for a repair");
                reply.unavailable = true;
            }
        }
        reply
    }

    /// Sends one Fetch request to `source`, and passes the partition's data to `read`.
    async fn fetch<T>(
        &mut self,
        source: BrokerId,
        partition: &Partition,
        offset: Offset,
        max_bytes: u64,
        read: impl FnOnce(&PartitionData<'_>) -> T,
    ) -> Result<T, ErrorCode> {
        const UNREACHABLE: ErrorCode = ErrorCode::BROKER_NOT_AVAILABLE;
        let Context { storage, config, metrics, .. } = self.context;

        let broker = self.image.cluster().broker(source).filter(|broker| !broker.fenced).ok_or(UNREACHABLE)?;
        let endpoint = broker.listener(config.load().inter_broker_listener_name()).ok_or(UNREACHABLE)?;

        // The connection returns to its slot only after a valid response, so a failure leaves `None` there.
        let connect = || {
            let connector = storage.env().broker_connector(TcpConnector::default());
            Some(Peer::new(connector, CLIENT_ID.to_owned(), TIMEOUT).with_node_id(source.0))
        };
        let slot = self.peers.entry(source).or_insert_with(connect);
        let mut peer = slot.take().ok_or(UNREACHABLE)?;

        let max_bytes = max_bytes as i32;
        let wanted = FetchPartition {
            partition: partition.index,
            fetch_offset: offset.0,
            partition_max_bytes: max_bytes,
            ..Default::default()
        };
        let topics = vec![FetchTopic { topic_id: partition.topic.id, partitions: vec![wanted], ..Default::default() }];
        let request = FetchRequest { replica_id: DEBUGGING, max_bytes, topics, ..Default::default() };

        let response =
            peer.call(&endpoint.host, endpoint.port, &request, FETCH_VERSION).await.map_err(|_| UNREACHABLE)?;
        let response = response.decode().map_err(|_| UNREACHABLE)?;
        *slot = Some(peer);

        let data = response.responses.first().and_then(|topic| topic.partitions.first()).ok_or(UNREACHABLE)?;
        metrics.fetched_bytes.fetch_add(data.records.map_or(0, |it| it.bytes().len() as u64), Ordering::Relaxed);
        match ErrorCode(data.error_code) {
            ErrorCode::NONE => Ok(read(data)),
            error => Err(error),
        }
    }
}

/// Adds fetched records to a patch, if there is disk space for them.
fn add_to_patch(
    partition: &Partition,
    patch: &mut Patch,
    records: &[u8],
    high_watermark: Offset,
) -> Result<Accepted, ActionError> {
    // A patch is written twice: to its own file, and then to the segments.
    let fetched = patch.size() + records.len() as u64;
    let _space = if patch.ends_before(records) {
        None
    } else {
        let space = partition.space().reserve(Work::Repair, fetched + records.len() as u64);
        Some(space.map_err(|_| ActionError::NoSpace(2 * fetched))?)
    };

    patch.accept(records, high_watermark).map_err(ActionError::Log)
}
