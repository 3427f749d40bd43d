//! Requests from any thread. The offsets that are queued for one broker share a request. A request without a response
//! fails with NETWORK_EXCEPTION, and its cause is logged.

use futures_util::future::{BoxFuture, LocalBoxFuture};
use milena_protocol::ErrorCode;
use milena_rpc::RpcError;
use milena_types::{BrokerId, Offset};
use tokio::sync::oneshot;

use super::{OffsetSpec, PartitionRef, Requester, TopicClient, append, offsets};
use crate::sender::{BrokerLink, RequestEntry};

impl TopicClient {
    /// Starts to get an [`offset`](Self::offset). A client must always be the same kind of requester.
    pub fn queue_offset(
        &self,
        broker: BrokerId,
        requester: Requester,
        spec: OffsetSpec,
        partition: PartitionRef,
    ) -> oneshot::Receiver<Result<Offset, ErrorCode>> {
        let (response, receiver) = oneshot::channel();
        match self.direct(broker) {
            Some(replicas) => _ = response.send(offsets::local(replicas, requester, spec, &partition)),
            None => self.queued_offsets.push(broker, PendingOffset { partition, requester, spec, response }),
        }
        receiver
    }

    /// Like [`append`](Self::append). A batch that is still queued when its future is dropped is not sent.
    pub fn queue_append(
        &self,
        leader: BrokerId,
        partition: PartitionRef,
        batch: Vec<u8>,
    ) -> BoxFuture<'_, Result<(), ErrorCode>> {
        Box::pin(async move {
            if let Some(replicas) = self.direct(leader) {
                return append::local(replicas, &partition, batch, self.env.now_ms()).await;
            }
            let (response, receiver) = oneshot::channel();
            self.queued_appends.push(leader, PendingAppend { partition, batch, acks: self.acks, response });
            receiver.await.unwrap_or(Err(ErrorCode::NETWORK_EXCEPTION))
        })
    }

    /// Returns once a request has been queued.
    pub async fn used(&self) {
        tokio::select! {
            biased;
            () = self.queued_appends.used() => {}
            () = self.queued_offsets.used() => {}
        }
    }

    /// Sends the queued requests, for ever. Needs a runtime with sockets.
    pub fn serve(&self) -> LocalBoxFuture<'_, ()> {
        let Self { env, metadata, queued_appends, queued_offsets, .. } = self;
        Box::pin(async {
            tokio::join!(biased; queued_appends.serve(env, metadata), queued_offsets.serve(env, metadata));
        })
    }
}

pub(super) struct PendingOffset {
    partition: PartitionRef,
    requester: Requester,
    spec: OffsetSpec,
    response: oneshot::Sender<Result<Offset, ErrorCode>>,
}

impl RequestEntry for PendingOffset {
    fn lane(&self) -> i32 {
        self.spec as i32
    }

    async fn send(entries: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        let partitions: Vec<_> = entries.iter().map(|entry| entry.partition.clone()).collect();
        let results = offsets::request(link, entries[0].requester, entries[0].spec, &partitions).await?;
        entries.drain(..).zip(results).for_each(|(entry, result)| _ = entry.response.send(result));
        Ok(())
    }

    fn fail(self) {
        _ = self.response.send(Err(ErrorCode::NETWORK_EXCEPTION));
    }
}

pub(super) struct PendingAppend {
    partition: PartitionRef,
    batch: Vec<u8>,
    acks: i16,
    response: oneshot::Sender<Result<(), ErrorCode>>,
}

impl RequestEntry for PendingAppend {
    async fn send(entries: &mut Vec<Self>, link: &mut BrokerLink) -> Result<(), RpcError> {
        // The caller has timed out, and may have sent the batch again.
        if entries[0].response.is_closed() {
            entries.remove(0);
            return Ok(());
        }
        let result = append::request(link, &entries[0].partition, &entries[0].batch, entries[0].acks).await?;
        _ = entries.remove(0).response.send(result);
        Ok(())
    }

    fn fail(self) {
        _ = self.response.send(Err(ErrorCode::NETWORK_EXCEPTION));
    }
}
