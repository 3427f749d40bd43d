//! This broker's coordinators. A single node may be unable to reach its advertised address or to authenticate there.

use futures_util::future::LocalBoxFuture;
use milena_coordinator::group::{Reply, Request};
use milena_coordinator::share::ShareKey;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_groups_response::ListedGroup;

/// The group and share coordinators, without authorization.
pub trait LocalGroups: Send + Sync {
    /// Asks the controller for `__consumer_offsets`, without waiting.
    fn create_offsets_topic(&self);

    /// The groups that this broker coordinates.
    fn list(&self) -> LocalBoxFuture<'static, Result<Vec<ListedGroup<'static>>, ErrorCode>>;

    /// Sends a request to a group that this broker coordinates.
    fn request(&self, group: &str, request: Request<'_>) -> LocalBoxFuture<'static, Result<Reply, ErrorCode>>;

    /// The start offset of a share partition, or -1. Any broker may have its state.
    fn share_start_offset(&self, key: ShareKey) -> LocalBoxFuture<'static, Result<i64, ErrorCode>>;
}
