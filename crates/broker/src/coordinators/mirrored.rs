//! The coordinators as the target of a mirror's group offsets.

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_coordinator::group::{Reply, Request};
use milena_coordinator::share::ShareKey;
use milena_mirror::LocalGroups;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_groups_response::ListedGroup;

use super::{Coordinators, GROUPS_TOPIC};

impl LocalGroups for Coordinators {
    fn create_offsets_topic(&self) {
        (self.persister.create_topic)(GROUPS_TOPIC);
    }

    fn list(&self) -> LocalBoxFuture<'static, Result<Vec<ListedGroup<'static>>, ErrorCode>> {
        let page = |reply| if let Reply::List(page) = reply { Some(page) } else { None };
        let shards = self.groups.list(|from| Request::List { filter: Arc::default(), from }, page);
        Box::pin(async {
            let mut groups = Vec::new();
            for listed in shards.await {
                groups.extend(listed?);
            }
            Ok(groups)
        })
    }

    fn request(&self, group: &str, request: Request<'_>) -> LocalBoxFuture<'static, Result<Reply, ErrorCode>> {
        Box::pin(self.groups.request(group, request).get())
    }

    fn share_start_offset(&self, key: ShareKey) -> LocalBoxFuture<'static, Result<i64, ErrorCode>> {
        let summary = self.persister.summary(key);
        Box::pin(async { summary.get().await.map(|state| state.start_offset).map_err(|error| error.code) })
    }
}
