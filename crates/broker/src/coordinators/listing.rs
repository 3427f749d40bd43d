//! Listings and scrapes of all engines. They take one page at a time, so that other requests get in between.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use milena_coordinator::Page;
use milena_protocol::ErrorCode;

use super::shard::Shard;
use super::{Coordinator, CoordinatorEngine};

/// How long a scrape waits at least for an engine that has just shown it a page.
const PAGE_TIMEOUT: Duration = Duration::from_millis(500);

impl<E: CoordinatorEngine> Coordinator<E> {
    /// Returns the entries of each hosted engine. `request` asks for the page that starts at a key, and `page` takes it
    /// from the reply, without holding the engine.
    pub(crate) fn list<T, R, P>(
        &self,
        request: R,
        page: P,
    ) -> impl Future<Output = Vec<Result<Vec<T>, ErrorCode>>> + use<E, T, R, P>
    where
        R: Fn(Arc<str>) -> E::Request<'static>,
        P: Fn(E::Reply) -> Option<Page<T>>,
    {
        let shards = self.hosted();
        async move { join_all(shards.iter().map(|shard| list_shard(shard, &request, &page))).await }
    }

    /// Reads the pages of each active engine with `page`, and shows their entries to `visit` without holding the engine.
    /// Returns the number of engines in each state. For metrics: it checks no ACLs, and includes uncommitted changes.
    pub(super) fn inspect<T, K: Default>(
        &self,
        deadline: Instant,
        page: impl Fn(&E, &K) -> Page<T, K>,
        mut visit: impl FnMut(T),
    ) -> [(&'static str, usize); 3] {
        let states = Vec::from_iter(self.hosted().iter().map(|it| inspect_shard(it, deadline, &page, &mut visit)));
        ["active", "failed", "loading"].map(|name| (name, states.iter().filter(|state| **state == name).count()))
    }
}

/// Returns the name of the shard's state. The deadline is meant for a hung write, so each page that is read extends it.
pub(super) fn inspect_shard<E: CoordinatorEngine, T, K: Default>(
    shard: &Shard<E>,
    mut deadline: Instant,
    page: impl Fn(&E, &K) -> Page<T, K>,
    mut visit: impl FnMut(T),
) -> &'static str {
    let mut from = K::default();
    loop {
        let mut read = Page::whole([]);
        let state = shard.inspect(deadline, &mut |engine| read = page(engine, &from));
        for entry in read.entries {
            visit(entry);
        }

        let Some(next) = read.next else { return state };
        from = next;
        deadline = deadline.max(tokio::time::Instant::now().into_std() + PAGE_TIMEOUT);
    }
}

async fn list_shard<E: CoordinatorEngine, T>(
    shard: &Shard<E>,
    request: &impl Fn(Arc<str>) -> E::Request<'static>,
    page: &impl Fn(E::Reply) -> Option<Page<T>>,
) -> Result<Vec<T>, ErrorCode> {
    let mut listed = Vec::new();
    let mut from = Arc::default();
    loop {
        let reply = shard.request(request(from)).get().await?;
        let Page { entries, next } = page(reply).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
        listed.extend(entries);

        let Some(next) = next else { return Ok(listed) };
        from = next;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use milena_coordinator::group::{Groups, Request};
    use milena_mirror::LocalGroups;
    use milena_protocol::messages::OffsetCommitRequest;
    use milena_protocol::messages::offset_commit_request::OffsetCommitRequestTopic;

    use crate::coordinators::testing::TestCluster;

    #[test]
    fn a_listing_and_a_scrape_read_all_pages() {
        TestCluster::run(async |cluster| {
            let groups = cluster.coordinators.groups();
            let ids: Vec<_> = (1_000..2_100).map(|id| id.to_string()).collect();
            for id in &ids {
                let partitions = vec![Default::default()];
                let topics = vec![OffsetCommitRequestTopic { name: "t".into(), partitions, ..Default::default() }];
                let request = OffsetCommitRequest { group_id: id.into(), topics, ..Default::default() };
                groups.request(id, Request::Commit { request, version: 8 }).get().await.unwrap();
            }

            let listed = cluster.coordinators.list().await.unwrap();
            assert!(listed.iter().map(|group| &*group.group_id).eq(&ids));

            let deadline = tokio::time::Instant::now().into_std() + Duration::from_secs(60);
            let mut parts = 0;
            let states = groups.inspect(deadline, Groups::progress, |_| parts += 1);
            assert_eq!((parts, states[0]), (2 * ids.len(), ("active", 1)));
        });
    }
}
