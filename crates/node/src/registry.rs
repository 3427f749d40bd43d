//! Connects the schema registry to the broker. Neither crate depends on the other.

mod access;
mod audit;
mod authenticator;
mod handler;
mod rights;
mod validation;

use futures_util::future::LocalBoxFuture;
use milena_broker::SchemasTopic;
use milena_protocol::ErrorCode;
use milena_registry::{LogEnd, Topic};
use milena_remote::catalog::EndOffset;
use milena_rpc::RpcError;
use milena_types::{LeaderEpoch, Offset};

pub use access::RegistryAccess;
pub(crate) use handler::handler;
pub(crate) use validation::Validation;

pub(crate) struct BrokerTopic(pub SchemasTopic);

impl Topic for BrokerTopic {
    fn created(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.0.created())
    }

    fn prepare(&self) -> LocalBoxFuture<'_, Result<(), ErrorCode>> {
        Box::pin(self.0.prepare())
    }

    fn is_compacted(&self) -> bool {
        self.0.log.is_compacted()
    }

    fn end(&self) -> LocalBoxFuture<'_, Result<Option<LogEnd>, RpcError>> {
        Box::pin(async { Ok(self.0.end().await?.map(log_end)) })
    }

    fn local_end(&self) -> Option<LogEnd> {
        self.0.local_end().map(log_end)
    }

    fn start(&self, end: LogEnd) -> LocalBoxFuture<'_, Result<Offset, RpcError>> {
        Box::pin(self.0.log.start(end_offset(end)))
    }

    fn read(
        &self,
        end: LogEnd,
        offset: Offset,
        last_epoch: Option<LeaderEpoch>,
    ) -> LocalBoxFuture<'_, Result<Vec<u8>, RpcError>> {
        Box::pin(self.0.log.read(end_offset(end), offset, last_epoch))
    }

    fn append<'a>(&'a self, end: LogEnd, batch: &'a [u8]) -> LocalBoxFuture<'a, Result<(), RpcError>> {
        Box::pin(self.0.log.append(end_offset(end), batch))
    }

    fn has_members<'a>(&'a self, group: &'a str) -> LocalBoxFuture<'a, Result<bool, RpcError>> {
        Box::pin(self.0.has_members(group))
    }
}

fn log_end(EndOffset { topic_id, leader_epoch, offset }: EndOffset) -> LogEnd {
    LogEnd { topic_id, leader_epoch, offset }
}

fn end_offset(LogEnd { topic_id, leader_epoch, offset }: LogEnd) -> EndOffset {
    EndOffset { topic_id, leader_epoch, offset }
}
