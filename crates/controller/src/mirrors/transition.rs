//! The states of a mirrored topic, and its leader epochs, as pure functions.
//!
//! | state | appends come from |
//! |---|---|
//! | `copying` | the mirror, which has not caught up yet |
//! | `following` | the mirror, which has caught up once |
//! | `promoting` | the leaders, which end the copied transactions |
//! | `promoted`, or no state | producers |
//! | `frozen` | only the local transaction coordinators |
//!
//! | from | to | leader epochs |
//! |---|---|---|
//! | a new topic | `copying` | start above the source's |
//! | none, `promoted` | `frozen`, and back | stay |
//! | `frozen`, `copying`, `following` | `copying`, which is a rejoin | rise |
//! | `copying` | `following` | stay |
//! | `following`, or `copying` by force | `promoting` | rise |
//! | `promoting` | `promoted` | stay |
//!
//! # When a topic may be promoted
//!
//! The controller checks only what the metadata shows ([`promote`]):
//!
//! - A *planned* promotion needs a `following` topic without a halted partition, and leaves no gap in its offsets.
//! - A *forced* one takes any `copying` or `following` topic, and may skip up to [`MAX_GAP`] offsets.
//!
//! The controller knows neither the lag nor whether the source still takes writes. The command waits for those
//! conditions before it requests a planned promotion: see `operations/src/mirror/promote/readiness.rs`.
//!
//! A broker requests the last step, to `promoted`, once every partition has committed the end of its copied
//! transactions. A mirror is promoted as a whole only by a change that leaves none of its topics `copying` or
//! `following`.
//!
//! # Example
//!
//! The topic has one partition, and the source's highest leader epoch is 7. The epochs that a copy skips are
//! *foreign*.
//!
//! ```text
//! state      leader epoch
//! copying    100007        The epochs 0 to 100006 are foreign. The mirror copies the offsets 0 to 119.
//! following  100007        The copy has caught up.
//! promoting  100008        The new epoch fences the mirror's appends. It starts at the promotion offset, 120.
//! promoted   100008        Producers write the offsets 120 to 149.
//! frozen     100008        An operator prepares a rejoin.
//! copying    200009        The rejoin point is 200009:120, so the replicas truncate to 120 and copy from there.
//! ```

use std::ops::Range;

use milena_config::mirror::{EPOCH_LEAD, MAX_GAP, Mirror, Origin, Promotion, RejoinPoint, State, TopicMirror};
use milena_metadata::{is_internal, stepped_epoch};
use milena_protocol::Uuid;
use milena_protocol::messages::create_topics_request::MirroredTopic;
use milena_protocol::messages::incremental_alter_configs_request::TopicChange;
use milena_types::LeaderEpoch;

use super::{invalid, refused, stale};
use crate::error::ApiError;

/// Limit on the rejoin points of one partition.
const MAX_REJOIN_POINTS: usize = 16;

/// A topic before a change.
pub(crate) struct Current {
    pub(crate) value: Option<TopicMirror>,
    /// The highest leader epoch of its partitions.
    pub(crate) epoch: LeaderEpoch,
    pub(crate) is_halted: bool,
    pub(crate) now_ms: i64,
}

/// A topic after a change.
pub(crate) struct Next {
    pub(crate) value: Option<TopicMirror>,
    /// The new leader epoch of all partitions, if it rises. A rise fences the appends in flight, and ends all halts.
    pub(crate) epoch: Option<LeaderEpoch>,
}

/// The state of a topic that `mirror` creates.
pub(crate) fn created(mirror: Option<&Mirror>, topic: &MirroredTopic<'_>) -> Result<TopicMirror, ApiError> {
    check_not_internal(&topic.name)?;
    let mirror = mirror.filter(|mirror| mirror.selects_topic(&topic.name));
    let mirror = mirror.ok_or_else(|| stale("the mirror does not exist, or no longer selects it."))?;
    Ok(copying(mirror, topic.source_topic_id, foreign_epochs(LeaderEpoch(0), topic.source_epoch)?))
}

/// The leader epoch of a new partition: never a foreign one, and after a promotion one without copied records.
pub(crate) fn first_epoch(topic: Option<&TopicMirror>) -> LeaderEpoch {
    let Some(origin) = topic.and_then(|topic| topic.origin.as_ref()) else { return LeaderEpoch(0) };
    origin.promotion.map_or(origin.foreign_epochs.end, |promotion| promotion.epoch)
}

/// Applies a change to a topic. `mirror` is the one that the change names, and has an empty name if there is none.
pub(crate) fn next(current: Current, mirror: &Mirror, change: &TopicChange<'_>) -> Result<Next, ApiError> {
    use State::{Copying, Following, Frozen, Promoted, Promoting};
    check_not_internal(&change.name)?;

    let state = current.value.as_ref().map(|value| value.state);
    let origin = current.value.as_ref().and_then(|value| value.origin.clone());
    let own_origin =
        || origin.clone().filter(|it| it.mirror == mirror.name).ok_or_else(|| invalid("it is not in this mirror."));
    let becomes = |state, origin| Ok(Next { value: Some(TopicMirror { state, origin }), epoch: None });

    // A change without a state leaves it as it is, and an empty one unfreezes the topic.
    let target = match change.state.as_deref() {
        None => return own_origin().map(|_| Next { value: current.value, epoch: None }),
        Some("") => None,
        Some(name) => Some(State::from_name(name).ok_or_else(|| invalid("the requested state is unknown."))?),
    };

    match (state, target) {
        (None | Some(Frozen | Promoted), Some(Frozen)) => becomes(Frozen, origin),
        (Some(Frozen), None) if origin.is_none() => Ok(Next { value: None, epoch: None }),
        (Some(Frozen), None) if origin.as_ref().is_some_and(|it| it.promotion.is_some()) => becomes(Promoted, origin),
        (Some(Frozen | Copying | Following), Some(Copying)) => rejoin(current, mirror, change),
        (Some(Copying), Some(Following)) => becomes(Following, Some(own_origin()?)),
        (Some(Copying), Some(Promoting)) if !change.is_forced => Err(refused("it has not caught up with the source.")),
        (Some(Copying | Following), Some(Promoting)) => promote(&current, own_origin()?, change),
        (Some(Promoting), Some(Promoted)) => becomes(Promoted, Some(own_origin()?)),
        _ => Err(refused(format!(
            "it is {}, and cannot become {}.",
            state.map_or("writable", State::name),
            target.map_or("unfrozen", State::name)
        ))),
    }
}

/// Makes an existing topic follow the source of `mirror`, in a leader epoch that it has not used.
fn rejoin(current: Current, mirror: &Mirror, change: &TopicChange<'_>) -> Result<Next, ApiError> {
    if mirror.name.is_empty() {
        return Err(invalid("a rejoin needs a mirror."));
    }

    let unused = epoch_after(current.epoch)?;
    let copied = current.value.filter(|value| value.state.is_mirrored()).and_then(|value| value.origin);
    // The foreign epochs stay while they cover the source's, because its consumers still come with those epochs.
    let kept = copied.filter(|it| it.cluster_id == mirror.cluster_id && change.source_epoch < it.foreign_epochs.end.0);
    let foreign = match kept {
        Some(origin) => origin.foreign_epochs,
        None => foreign_epochs(unused, change.source_epoch)?,
    };

    Ok(Next { epoch: Some(unused.max(foreign.end)), value: Some(copying(mirror, change.source_topic_id, foreign)) })
}

/// Begins the promotion of a `copying` or `following` topic. [`next`] has checked that a `copying` one is forced.
fn promote(current: &Current, origin: Origin, change: &TopicChange<'_>) -> Result<Next, ApiError> {
    let &TopicChange { is_forced, gap, .. } = change;
    if current.is_halted && !is_forced {
        return Err(refused("a partition has halted. Rejoin the topic, or force the promotion."));
    }
    let max_gap = if is_forced { MAX_GAP } else { 0 };
    if !(0..=max_gap).contains(&gap) {
        return Err(invalid(format!("a gap needs a forced promotion, and has at most {MAX_GAP} offsets.")));
    }

    let epoch = epoch_after(current.epoch)?;
    let promotion = Promotion { epoch, is_forced, gap, time_ms: Some(current.now_ms) };
    let origin = Some(Origin { promotion: Some(promotion), ..origin });
    Ok(Next { value: Some(TopicMirror { state: State::Promoting, origin }), epoch: Some(epoch) })
}

/// A partition's rejoin points after one more, the oldest first. `is_in_sync`: all replicas are in the ISR, so
/// all have applied the oldest point, and it may be dropped.
pub(crate) fn with_rejoin_point(
    mut points: Vec<RejoinPoint>,
    new: RejoinPoint,
    is_in_sync: bool,
) -> Result<Vec<RejoinPoint>, ApiError> {
    // The new point covers all older epochs, and so every point at the same or a later offset.
    points.retain(|point| point.offset < new.offset);
    points.push(new);

    let excess = points.len().saturating_sub(MAX_REJOIN_POINTS);
    if excess > 0 && !is_in_sync {
        return Err(refused(format!(
            "after {MAX_REJOIN_POINTS} rejoins, a further one needs all replicas in the ISR."
        )));
    }
    Ok(points.split_off(excess))
}

fn copying(mirror: &Mirror, source_topic_id: Uuid, foreign_epochs: Range<LeaderEpoch>) -> TopicMirror {
    let origin = Origin {
        mirror: mirror.name.clone(),
        cluster_id: mirror.cluster_id.clone(),
        topic_id: (!source_topic_id.is_zero()).then(|| source_topic_id.to_string()),
        foreign_epochs,
        promotion: None,
    };
    TopicMirror { state: State::Copying, origin: Some(origin) }
}

/// The epochs to skip, from the first `unused` one on. Enough must be left for the steps of unclean elections.
fn foreign_epochs(unused: LeaderEpoch, source_epoch: i32) -> Result<Range<LeaderEpoch>, ApiError> {
    let highest = source_epoch.max(unused.0);
    let end = LeaderEpoch(highest.saturating_add(EPOCH_LEAD));
    stepped_epoch(end).map(|_| unused..end).ok_or_else(|| too_few_epochs(highest))
}

fn epoch_after(epoch: LeaderEpoch) -> Result<LeaderEpoch, ApiError> {
    epoch.0.checked_add(1).map(LeaderEpoch).ok_or_else(|| too_few_epochs(epoch.0))
}

fn too_few_epochs(epoch: i32) -> ApiError {
    refused(format!("too few leader epochs are left above {epoch}."))
}

fn check_not_internal(name: &str) -> Result<(), ApiError> {
    let is_written_by_brokers = is_internal(name) || name == "__remote_log_metadata";
    if is_written_by_brokers { Err(refused("an internal topic cannot be mirrored or frozen.")) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
