//! The store's view of the cluster.

use futures_util::future::LocalBoxFuture;
use milena_protocol::{ErrorCode, Uuid};
use milena_rpc::RpcError;
use milena_types::{LeaderEpoch, Offset};

/// A high watermark of `_schemas-0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnd {
    /// The id of the topic.
    pub topic_id: Uuid,
    /// The epoch of the leader that reported it.
    pub leader_epoch: LeaderEpoch,
    /// The offset.
    pub offset: Offset,
}

/// `_schemas`. Only the `registry` thread awaits the futures. A method with a [`LogEnd`] fails under another leader.
pub trait Topic: Send + Sync {
    /// Returns once the topic exists.
    fn created(&self) -> LocalBoxFuture<'_, ()>;

    /// Creates the topic, or turns its retention off. Fails with INVALID_PARTITIONS if it has several partitions.
    fn prepare(&self) -> LocalBoxFuture<'_, Result<(), ErrorCode>>;

    /// Whether its cleanup policy is only `compact`.
    fn is_compacted(&self) -> bool;

    /// An end above every record that was committed before the call. `None` if there is no topic.
    fn end(&self) -> LocalBoxFuture<'_, Result<Option<LogEnd>, RpcError>>;

    /// That end, if it is known without a request.
    fn local_end(&self) -> Option<LogEnd>;

    /// The log start offset.
    fn start(&self, end: LogEnd) -> LocalBoxFuture<'_, Result<Offset, RpcError>>;

    /// Whole and intact committed batches from `offset` on, at least one if that is below `end`. Fails with
    /// OFFSET_OUT_OF_RANGE if the log does not continue one that ends at `offset` with a batch of `last_epoch`.
    fn read(
        &self,
        end: LogEnd,
        offset: Offset,
        last_epoch: Option<LeaderEpoch>,
    ) -> LocalBoxFuture<'_, Result<Vec<u8>, RpcError>>;

    /// Appends a batch with acks=all. It also succeeds if the leader drops the batch for its producer epoch or sequence.
    fn append<'a>(&'a self, end: LogEnd, batch: &'a [u8]) -> LocalBoxFuture<'a, Result<(), RpcError>>;

    /// Whether a classic group has members.
    fn has_members<'a>(&'a self, group: &'a str) -> LocalBoxFuture<'a, Result<bool, RpcError>>;
}
