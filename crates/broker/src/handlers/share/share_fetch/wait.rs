//! Acquires the records of a ShareFetch, and waits for them if there are none.

use std::sync::Arc;

use futures_util::future::OptionFuture;
use milena_protocol::ErrorCode;
use milena_remote::read::ResponseContent;
use milena_replica::partition::DelayedOperation;
use milena_runtime::ThreadPool;
use tokio::time::Instant;

use crate::purgatory::Waiting;
use crate::share::{AcquiredSlice, HostedShare, ReadOutcome, ShareRead, TopicIdPartition};

/// A partition of the session.
pub(super) struct FetchTarget {
    pub id: TopicIdPartition,
    pub share: Result<Arc<HostedShare>, ErrorCode>,
    /// The request names it.
    pub is_named: bool,
    pub acquired: Option<AcquiredSlice>,
}

/// The fetching part of a request.
pub(super) struct ShareFetch {
    pub read: ShareRead,
    pub min_bytes: usize,
    pub targets: Vec<FetchTarget>,
}

/// What follows a pass over the partitions, in rising precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum NextStep {
    Wait,
    Repeat,
    ReadDisk,
    Respond,
}

impl ShareFetch {
    /// Returns once records are acquired, a leadership has ended or the deadline has passed; `None` at the shutdown.
    pub(super) async fn run(mut self, deadline: Instant, readers: &ThreadPool) -> Option<Self> {
        let (member, mut waiting) = (Arc::clone(&self.read.member), None::<Waiting>);
        loop {
            let group_changed = member.group_changed.notified();
            let is_late = self.min_bytes == 0 || Instant::now() >= deadline;
            let is_due = is_late || self.read.remote.is_some() || self.has_min_bytes();
            let mut next = if is_due { self.acquire(false) } else { NextStep::Wait };
            if next == NextStep::ReadDisk {
                (next, self) = readers.call(move || (self.acquire(true), self)).await?;
            }
            // A remote read has its own timeout (KIP-1018).
            let remote = self.read.remote.as_ref();
            let extension = remote
                .and_then(|reads| reads.wait_until(ResponseContent::Nothing))
                .filter(|until| is_late && Instant::now() < *until);
            if next == NextStep::Respond
                || (is_late && extension.is_none())
                || member.is_closed()
                || self.shares().next().is_none()
            {
                if let Some(first) = self.targets.iter().find(|target| target.acquired.is_some()) {
                    *member.last_served.lock() = first.id;
                }
                return Some(self);
            }
            match &mut waiting {
                _ if next == NextStep::Repeat => tokio::task::yield_now().await,
                // Another pass follows, because earlier commits are not reported.
                None => {
                    waiting = Some(Waiting::join(
                        DelayedOperation::ShareFetch,
                        self.shares().map(|share| Arc::clone(&share.partition)),
                    ))
                }
                Some(waiting) => tokio::select! {
                    biased;
                    _ = waiting.changed_before(extension.unwrap_or(deadline)) => {}
                    Some(()) = OptionFuture::from(remote.map(|reads| reads.progress())) => {}
                    () = group_changed => {}
                },
            }
        }
    }

    fn shares(&self) -> impl Iterator<Item = &Arc<HostedShare>> {
        self.targets.iter().flat_map(|target| &target.share)
    }

    fn has_min_bytes(&self) -> bool {
        self.min_bytes <= 1 || self.shares().map(|it| it.available_bytes(&self.read)).sum::<usize>() >= self.min_bytes
    }

    fn acquire(&mut self, may_block: bool) -> NextStep {
        let mut next = NextStep::Wait;
        self.read.remote.iter_mut().for_each(|reads| reads.begin_pass());
        for target in &mut self.targets {
            let Ok(share) = &target.share else { continue };
            match share.acquire(&mut self.read, may_block) {
                Ok(ReadOutcome::Nothing) => {}
                Ok(ReadOutcome::Skipped) => next = next.max(NextStep::Repeat),
                Ok(ReadOutcome::Throttled) => return NextStep::Respond,
                Ok(ReadOutcome::NeedsDisk) => return next.max(NextStep::ReadDisk),
                Ok(ReadOutcome::Acquired(acquired)) => {
                    (target.acquired, next) = (Some(acquired), NextStep::Respond);
                }
                Err(error) => {
                    target.share = Err(error);
                    // Other errors may recur in every request, which must not end the wait for the other partitions.
                    if error == ErrorCode::NOT_LEADER_OR_FOLLOWER {
                        next = NextStep::Respond;
                    }
                }
            }
            if self.read.limits.max_records <= 0 || self.read.max_bytes == 0 {
                break;
            }
        }
        next
    }
}
