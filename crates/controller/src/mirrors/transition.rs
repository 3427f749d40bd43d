//! A topic's next state and leader epoch, as pure functions.
//!
//! | from | to | leader epochs |
//! |---|---|---|
//! | a new topic | `copying` | start above the source's |
//! | none, `promoted` | `frozen`, and back | stay |
//! | `frozen`, `copying`, `following` | `copying`, which is a rejoin | rise |
//! | `copying` | `following` | stay |
//! | `following`, or `copying` by force | `promoting` | rise |
//! | `promoting` | `promoted` | stay |

use std::ops::Range;

use milena_config::mirror::{MAX_GAP, Mirror, Origin, Promotion, RejoinPoint, State, TopicMirror};
use milena_metadata::{is_internal, stepped_epoch};
use milena_protocol::Uuid;
use milena_protocol::extended::create_topics_request::MirroredTopic;
use milena_protocol::extended::incremental_alter_configs_request::TopicChange;
use milena_types::LeaderEpoch;

use super::{invalid, refused, stale};
use crate::error::ApiError;

/// Clients ignore a lower leader epoch than they have seen, so a copy starts this far ahead of its source.
const EPOCH_LEAD: i32 = 100_000;
/// Limit on the cuts of one partition.
const MAX_REJOIN_POINTS: usize = 16;

/// A topic before a change.
pub(crate) struct Current {
    pub(crate) value: Option<TopicMirror>,
    /// The highest leader epoch of its partitions.
    pub(crate) epoch: LeaderEpoch,
    pub(crate) is_halted: bool,
}

/// A topic after a change.
pub(crate) struct Next {
    pub(crate) value: Option<TopicMirror>,
    /// The new leader epoch of all partitions. It fences the appends in flight, and ends all halts.
    pub(crate) epoch: Option<LeaderEpoch>,
}

/// The state of a topic that `mirror` creates.
pub(crate) fn created(mirror: Option<&Mirror>, topic: &MirroredTopic<'_>) -> Result<TopicMirror, ApiError> {
    check_not_internal(&topic.name)?;
    let mirror = mirror.filter(|mirror| mirror.selects_topic(&topic.name));
    let mirror = mirror.ok_or_else(|| stale("the mirror does not exist, or no longer selects it."))?;
    Ok(copying(mirror, topic.source_topic_id, foreign_epochs(LeaderEpoch(0), topic.source_epoch)?))
}

/// The leader epoch of a new partition. It is never foreign, and after a promotion it has no copied records.
pub(crate) fn first_epoch(topic: Option<&TopicMirror>) -> LeaderEpoch {
    let origin = topic.and_then(|topic| topic.origin.as_ref());
    origin.map_or(LeaderEpoch(0), |origin| origin.promotion.map_or(origin.foreign_epochs.end, |it| it.epoch))
}

/// `mirror` is the one that the change names. Its name is empty if there is none.
pub(crate) fn next(current: Current, mirror: &Mirror, change: &TopicChange<'_>) -> Result<Next, ApiError> {
    use State::{Copying, Following, Frozen, Promoted, Promoting};
    check_not_internal(&change.name)?;
    let state = current.value.as_ref().map(|value| value.state);
    let origin = current.value.as_ref().and_then(|value| value.origin.clone());
    let own =
        || origin.clone().filter(|it| it.mirror == mirror.name).ok_or_else(|| invalid("it is not in this mirror."));
    let becomes = |state, origin| Ok(Next { value: Some(TopicMirror { state, origin }), epoch: None });
    let target = match change.state.as_deref() {
        None => return own().map(|_| Next { value: current.value, epoch: None }),
        Some("") => None,
        Some(name) => Some(State::from_name(name).ok_or_else(|| invalid("the requested state is unknown."))?),
    };
    match (state, target) {
        (None | Some(Frozen | Promoted), Some(Frozen)) => becomes(Frozen, origin),
        (Some(Frozen), None) if origin.is_none() => Ok(Next { value: None, epoch: None }),
        (Some(Frozen), None) if origin.as_ref().is_some_and(|it| it.promotion.is_some()) => becomes(Promoted, origin),
        (Some(Frozen | Copying | Following), Some(Copying)) => rejoin(current, mirror, change),
        (Some(Copying), Some(Following)) => becomes(Following, Some(own()?)),
        (Some(Copying), Some(Promoting)) if !change.is_forced => Err(refused("it has not caught up with the source.")),
        (Some(Copying | Following), Some(Promoting)) => promote(&current, own()?, change),
        (Some(Promoting), Some(Promoted)) => becomes(Promoted, Some(own()?)),
        _ => Err(refused(format!(
            "it is {}, and cannot become {}.",
            state.map_or("writable", State::name),
            target.map_or("unfrozen", State::name)
        ))),
    }
}

fn rejoin(current: Current, mirror: &Mirror, change: &TopicChange<'_>) -> Result<Next, ApiError> {
    if mirror.name.is_empty() {
        return Err(invalid("a rejoin needs a mirror."));
    }
    let unused = epoch_after(current.epoch)?;
    let copied = current.value.filter(|value| value.state.is_mirrored()).and_then(|value| value.origin);
    // The source's consumers still come with the epochs of that range.
    let kept = copied.filter(|it| it.cluster_id == mirror.cluster_id && change.source_epoch < it.foreign_epochs.end.0);
    let foreign = match kept {
        Some(origin) => origin.foreign_epochs,
        None => foreign_epochs(unused, change.source_epoch)?,
    };
    Ok(Next { epoch: Some(unused.max(foreign.end)), value: Some(copying(mirror, change.source_topic_id, foreign)) })
}

fn promote(current: &Current, origin: Origin, change: &TopicChange<'_>) -> Result<Next, ApiError> {
    let &TopicChange { is_forced, gap, .. } = change;
    if current.is_halted && !is_forced {
        return Err(refused("a partition has halted. Rejoin the topic, or force the promotion."));
    }
    if !(0..=if is_forced { MAX_GAP } else { 0 }).contains(&gap) {
        return Err(invalid(format!("a gap needs a forced promotion, and has at most {MAX_GAP} offsets.")));
    }
    let epoch = epoch_after(current.epoch)?;
    let origin = Some(Origin { promotion: Some(Promotion { epoch, is_forced, gap }), ..origin });
    Ok(Next { value: Some(TopicMirror { state: State::Promoting, origin }), epoch: Some(epoch) })
}

/// A partition's cuts after one more. `is_in_sync`: all replicas are in the ISR, so none has yet to apply the oldest cut.
pub(crate) fn with_rejoin_point(
    mut cuts: Vec<RejoinPoint>,
    new: RejoinPoint,
    is_in_sync: bool,
) -> Result<Vec<RejoinPoint>, ApiError> {
    // The new cut covers all older epochs, and so every cut at a later offset.
    cuts.retain(|cut| cut.offset < new.offset);
    cuts.push(new);
    let excess = cuts.len().saturating_sub(MAX_REJOIN_POINTS);
    if excess > 0 && !is_in_sync {
        return Err(refused(format!(
            "after {MAX_REJOIN_POINTS} rejoins, a further one needs all replicas in the ISR."
        )));
    }
    Ok(cuts.split_off(excess))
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
