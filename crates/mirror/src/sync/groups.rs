//! Commits a reading of the source's group offsets.

mod plan;
mod renewal;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use milena_protocol::ErrorCode;
use milena_rpc::RpcError;
use milena_types::BrokerId;

use self::plan::{History, Plan};
use self::renewal::Renewal;
use super::local::Target;
use super::notices::{Kind, Notices};
use super::offsets::{Group, Offsets};
use super::progress::{Delays, Limits};
use super::source::GroupReading;
use super::view::View;

/// Limit on the groups that are copied at a time. Each takes a connection to its coordinator.
const MAX_CONCURRENT: usize = 8;
const REMEDY: &str = "fix that, or exclude the group from the mirror";

#[derive(Default)]
pub(super) struct Copier {
    /// It outlives a group by the retention of its local offsets, since a deleted group may start again from zero.
    histories: BTreeMap<Group, History>,
    known: BTreeSet<Group>,
    renewal: Renewal,
}

/// The circumstances of one reading's commits.
pub(super) struct Pass<'a> {
    pub target: &'a Target<'a>,
    pub view: &'a View,
    pub limits: &'a Limits,
    pub started_ms: i64,
}

impl Copier {
    /// The groups that have offsets in the copied topics.
    pub(super) fn known(&self) -> &BTreeSet<Group> {
        &self.known
    }

    /// Adds the groups that an earlier run of the task has copied to the known ones.
    pub(super) async fn recall(&mut self, target: &Target<'_>) {
        self.renewal.recall(target, &mut self.known).await;
    }

    /// Keeps the copied offsets of the known groups from expiring.
    pub(super) async fn renew(&mut self, target: &Target<'_>) {
        self.renewal.renew(target, &self.known).await;
    }

    pub(super) async fn copy(&mut self, pass: &Pass<'_>, reading: &GroupReading, notices: &Notices) -> Delays {
        notices.clear(&[Kind::GroupFailed, Kind::GroupActive, Kind::GroupAhead]);
        let mut delays = Delays { of_all: reading.gap.clone(), ..Default::default() };
        self.known.retain(|group| reading.gap.is_some() || reading.is_emptied || reading.groups.contains_key(group));
        let mut readable = Vec::new();
        for (group, offsets) in &reading.groups {
            match offsets {
                Ok(offsets) => readable.push((group, offsets, self.histories.remove(group).unwrap_or_default())),
                Err(error) => {
                    notices.add(Kind::GroupFailed, &group.id, format_args!("the source returns {error}; {REMEDY}"));
                    delays.of_all.get_or_insert_with(|| {
                        format!("the source gives no offsets for group {:?}: {error}", group.id)
                    });
                }
            }
        }
        if !readable.is_empty() {
            pass.target.prepare_groups().await;
        }
        let silent = RefCell::default();
        let copies = stream::iter(readable).map(async |(group, offsets, history)| {
            (group, offsets, pass.copy_unless(&silent, group, offsets, &history).await, history)
        });
        let mut copies = copies.buffered(MAX_CONCURRENT);
        while let Some((group, offsets, result, mut history)) = copies.next().await {
            let id = &group.id;
            match &result {
                Ok(None) => {}
                Ok(Some((kind, detail))) => notices.add(*kind, id, detail),
                Err(error) => {
                    let is_denied = matches!(
                        error,
                        RpcError::Code(ErrorCode::GROUP_AUTHORIZATION_FAILED | ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                    );
                    let remedy =
                        if is_denied { "allow the brokers' principal Read on it and its topics" } else { REMEDY };
                    notices.add(
                        Kind::GroupFailed,
                        id,
                        format_args!("its offsets are not committed: {error}; {remedy}"),
                    );
                    offsets.keys().for_each(|name| delays.add(name, None, || format!("group {id:?} fails: {error}")));
                }
            }
            history.record(offsets, pass.limits, pass.started_ms, result.is_ok());
            let activity = if group.is_share { "acknowledges records" } else { "has offsets in an open transaction" };
            for (name, as_of_ms) in history.unstable(offsets, pass.limits) {
                delays.add(name, as_of_ms, || format!("group {id:?} {activity} at the source"));
            }
            self.histories.insert(group.clone(), history);
            self.known.insert(group.clone());
        }
        let oldest_ms = pass.started_ms - pass.target.offsets_retention_ms();
        self.histories.retain(|_, history| history.read_ms >= oldest_ms);
        delays
    }
}

/// A notice about a group that needs nothing more.
type Outcome = Result<Option<(Kind, &'static str)>, RpcError>;

impl Pass<'_> {
    /// Skips the `silent` coordinators, so that their groups do not each wait for a timeout.
    async fn copy_unless(
        &self,
        silent: &RefCell<BTreeSet<BrokerId>>,
        group: &Group,
        source: &Offsets,
        history: &History,
    ) -> Outcome {
        let coordinator = self.target.coordinator(group)?;
        if silent.borrow().contains(&coordinator) {
            return Err(ErrorCode::REQUEST_TIMED_OUT.into());
        }
        let outcome = self.copy(group, source, history).await;
        if !group.is_share && matches!(outcome, Err(RpcError::Code(ErrorCode::REQUEST_TIMED_OUT))) {
            silent.borrow_mut().insert(coordinator);
        }
        outcome
    }

    async fn copy(&self, group: &Group, source: &Offsets, history: &History) -> Outcome {
        let local = match self.target.offsets(group, self.view).await {
            Err(RpcError::Code(ErrorCode::GROUP_ID_NOT_FOUND)) => Offsets::new(),
            local => local?,
        };
        // A share group has no marks, and would lose its acknowledgements.
        let Plan { commits, is_ahead } = history.plan(source, &local, self.limits, !group.is_share)?;
        match self.target.commit(group, &commits, self.view).await {
            Ok(()) => {
                Ok(is_ahead.then_some((Kind::GroupAhead, "it is further here than at the source, and is not rewound")))
            }
            Err(RpcError::Code(ErrorCode::NON_EMPTY_GROUP)) => {
                Ok(Some((Kind::GroupActive, "it has members here, so the source's offsets are not copied")))
            }
            Err(error) => Err(error),
        }
    }
}
