//! Commits the copied offsets again before they expire, which they would without members here. It needs nothing of the
//! source, so it goes on while that is down, or while a pause or an open transaction holds the readings back.

use std::collections::BTreeSet;

use futures_util::{StreamExt, stream};
use milena_protocol::ErrorCode;
use milena_rpc::RpcError;

use super::MAX_CONCURRENT;
use crate::sync::local::Target;
use crate::sync::offsets::{Group, Offsets};
use crate::sync::view::View;

const MAX_INTERVAL_MS: i64 = 3_600_000;
/// After a failure, the next attempt comes after this part of the interval.
const RETRIES_PER_INTERVAL: i64 = 10;

#[derive(Default)]
pub(super) struct Renewal {
    has_recalled: bool,
    next_recall_ms: i64,
    next_renewal_ms: i64,
}

impl Renewal {
    /// Adds the local groups with copied offsets to `known`, until that has succeeded once.
    pub(super) async fn recall(&mut self, target: &Target<'_>, known: &mut BTreeSet<Group>) {
        let now_ms = target.context.host.env.now_ms();
        let view = target.view();
        if self.has_recalled || now_ms < self.next_recall_ms || !view.values().any(|topic| topic.state.is_mirrored()) {
            return;
        }
        self.next_recall_ms = now_ms + interval_ms(target) / RETRIES_PER_INTERVAL;

        let Ok(mut groups) = target.consumer_groups().await else { return };
        let mirror = target.context.mirror();
        groups.retain(|group| mirror.groups.matches(&group.id) && !known.contains(group));

        self.has_recalled = true;
        let reads = stream::iter(groups).map(async |group| (copied_offsets(target, &group, &view).await, group));
        let mut reads = reads.buffered(MAX_CONCURRENT);
        while let Some((offsets, group)) = reads.next().await {
            match offsets {
                Ok(offsets) if offsets.is_empty() => {}
                Ok(_) => {
                    known.insert(group);
                    self.next_renewal_ms = now_ms;
                }
                Err(_) => self.has_recalled = false,
            }
        }
    }

    /// A group that the source has dropped is no longer `known`, and expires here too.
    pub(super) async fn renew(&mut self, target: &Target<'_>, known: &BTreeSet<Group>) {
        let now_ms = target.context.host.env.now_ms();
        if now_ms < self.next_renewal_ms {
            return;
        }

        // The offsets of a share group never expire.
        let view = target.view();
        let renewals = stream::iter(known.iter().filter(|group| !group.is_share)).map(async |group| {
            let renewed = async { target.commit(group, &copied_offsets(target, group, &view).await?, &view).await };
            matches!(renewed.await, Ok(()) | Err(RpcError::Code(ErrorCode::NON_EMPTY_GROUP)))
        });
        let is_done = renewals.buffered(MAX_CONCURRENT).fold(true, async |all, one| all && one).await;

        let interval_ms = interval_ms(target);
        self.next_renewal_ms = now_ms + if is_done { interval_ms } else { interval_ms / RETRIES_PER_INTERVAL };
    }
}

fn interval_ms(target: &Target<'_>) -> i64 {
    MAX_INTERVAL_MS.min(target.offsets_retention_ms() / 4)
}

/// The offsets of a group that a mirror has committed in the topics that are still copied.
async fn copied_offsets(target: &Target<'_>, group: &Group, view: &View) -> Result<Offsets, RpcError> {
    let mut offsets = target.offsets(group, view).await?;
    for partitions in offsets.values_mut() {
        partitions.retain(|_, position| position.is_mirrored);
    }
    offsets.retain(|name, it| !it.is_empty() && view.get(name).is_some_and(|topic| topic.state.is_mirrored()));
    Ok(offsets)
}
