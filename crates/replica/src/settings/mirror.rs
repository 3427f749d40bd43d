//! What a topic's part in mirroring means for its replicas.

use std::collections::BTreeMap;
use std::ops::Range;

use milena_config::Overrides;
use milena_config::mirror::{Promotion, RejoinPoint, Retention, State, TopicMirror, rejoin_points};
use milena_metadata::Image;
use milena_types::LeaderEpoch;

/// The state of a topic that is frozen, or is or was a mirror.
#[derive(Debug)]
pub struct MirrorSettings {
    pub(crate) state: State,
    pub(crate) foreign_epochs: Range<LeaderEpoch>,
    pub(crate) promotion: Option<Promotion>,
    /// [`Retention::Own`] unless the topic is being mirrored.
    pub(crate) retention: Retention,
    rejoin_points: BTreeMap<i32, Vec<RejoinPoint>>,
}

impl MirrorSettings {
    pub(super) fn of(topic: &Overrides, image: &Image) -> Option<Self> {
        let TopicMirror { state, origin } = TopicMirror::of(topic)?;
        let promotion = origin.as_ref().and_then(|origin| origin.promotion);

        let setting = |key: &str| Some(image.configs().cluster()?.get(key)?.as_str());
        let mirrored = origin.as_ref().filter(|_| state.is_mirrored());
        let retention = mirrored.map_or(Retention::Own, |origin| Retention::of(&origin.mirror, topic, setting));

        let foreign_epochs = origin.map(|origin| origin.foreign_epochs).unwrap_or_default();
        Some(Self { state, foreign_epochs, promotion, retention, rejoin_points: rejoin_points(topic).collect() })
    }

    /// A partition's rejoin points, with the oldest first.
    pub(crate) fn rejoin_points(&self, index: i32) -> &[RejoinPoint] {
        self.rejoin_points.get(&index).map_or(&[], Vec::as_slice)
    }

    /// The state, if it applies to a partition in this leader epoch. A replica gets a new state before the epoch that
    /// came with it, and appends nothing in between.
    pub(crate) fn state_in(&self, index: i32, epoch: LeaderEpoch) -> Option<State> {
        let rejoin = self.rejoin_points(index).last().map(|point| point.epoch);
        let promotion = self.promotion.map(|promotion| promotion.epoch);
        (epoch >= self.foreign_epochs.end && Some(epoch) >= rejoin.max(promotion)).then_some(self.state)
    }
}
