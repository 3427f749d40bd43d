//! A topic's part in mirroring: the key `milena.mirror`, and a key for each partition that has halted or rejoined.

use std::fmt;
use std::ops::Range;

use milena_types::{LeaderEpoch, Offset};

use super::below;
use crate::Overrides;

/// The key of a [`TopicMirror`].
pub const TOPIC_KEY: &str = "milena.mirror";
/// The commands of 0.1.3 send this among the configs of a rejoin that cuts remote segments. The controller ignores it.
pub const CUTS_REMOTE_KEY: &str = "milena.mirror.cuts.remote";
const HALT_PREFIX: &str = "milena.mirror.halt.";
const REJOIN_POINTS_PREFIX: &str = "milena.mirror.cut.";

/// Who may append to a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Only the local transaction coordinators.
    Frozen,
    /// The mirror, which has not caught up yet.
    Copying,
    /// The mirror, which has caught up once.
    Following,
    /// The leaders, which end the copied transactions.
    Promoting,
    /// Producers.
    Promoted,
}

impl State {
    /// The name in the metadata, in requests and in output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Frozen => "frozen",
            Self::Copying => "copying",
            Self::Following => "following",
            Self::Promoting => "promoting",
            Self::Promoted => "promoted",
        }
    }

    /// The state with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Frozen, Self::Copying, Self::Following, Self::Promoting, Self::Promoted];
        all.into_iter().find(|state| state.name() == name)
    }

    /// Whether the records come from the source.
    pub fn is_mirrored(self) -> bool {
        matches!(self, Self::Copying | Self::Following)
    }
}

/// The value of `milena.mirror`: the state, followed by `NAME=VALUE` for each part of the origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicMirror {
    /// Who may append.
    pub state: State,
    /// `None` for a frozen topic that was never copied. It outlives the mirror.
    pub origin: Option<Origin>,
}

/// Where a topic is or was copied from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The mirror's name.
    pub mirror: String,
    /// The source's cluster id.
    pub cluster_id: String,
    /// The topic's id at the source, if that has ids.
    pub topic_id: Option<String>,
    /// The leader epochs that the topic has skipped. The source's are among them.
    pub foreign_epochs: Range<LeaderEpoch>,
    /// Set from [`State::Promoting`] on.
    pub promotion: Option<Promotion>,
}

/// How copying has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promotion {
    /// The first leader epoch without copied records. It starts at a partition's promotion offset.
    pub epoch: LeaderEpoch,
    /// Whether the source may have more records.
    pub is_forced: bool,
    /// The offsets that are skipped after the promotion offset.
    pub gap: i64,
    /// When it was stored, by the controller's clock. No producer has written to the topic before. Earlier releases
    /// do not record it.
    pub time_ms: Option<i64>,
}

impl TopicMirror {
    /// The value in a topic's configs.
    pub fn of(topic: &Overrides) -> Option<Self> {
        topic.get(TOPIC_KEY).map(|text| Self::parse(text))
    }

    /// An unknown state counts as frozen, so that neither producers nor a mirror write to the topic.
    pub fn parse(text: &str) -> Self {
        let state = text.split(' ').next().and_then(State::from_name);
        Self { state: state.unwrap_or(State::Frozen), origin: Origin::parse(text) }
    }
}

impl Origin {
    fn parse(text: &str) -> Option<Self> {
        // A cluster id can be any text, so it comes last.
        let (text, cluster_id) = text.split_once(" cluster=")?;
        let field = |name: &str| text.split(' ').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        let epoch = |text: &str| text.parse().ok().map(LeaderEpoch);
        let (first, end) = field("foreign")?.split_once("..")?;
        let promotion = field("promotion").and_then(epoch).map(|epoch| Promotion {
            epoch,
            is_forced: field("forced") == Some("true"),
            gap: field("gap").and_then(|gap| gap.parse().ok()).unwrap_or(0),
            time_ms: field("time").and_then(|time| time.parse().ok()),
        });
        Some(Self {
            mirror: field("mirror")?.to_owned(),
            cluster_id: cluster_id.to_owned(),
            topic_id: field("topic").map(str::to_owned),
            foreign_epochs: epoch(first)?..epoch(end)?,
            promotion,
        })
    }
}

impl fmt::Display for TopicMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state.name())?;
        let Some(Origin { mirror, cluster_id, topic_id, foreign_epochs, promotion }) = &self.origin else {
            return Ok(());
        };
        write!(f, " mirror={mirror} foreign={}..{}", foreign_epochs.start.0, foreign_epochs.end.0)?;
        if let Some(Promotion { epoch, is_forced, gap, time_ms }) = promotion {
            write!(f, " promotion={} forced={is_forced} gap={gap}", epoch.0)?;
            if let Some(time_ms) = time_ms {
                write!(f, " time={time_ms}")?;
            }
        }
        if let Some(topic_id) = topic_id {
            write!(f, " topic={topic_id}")?;
        }
        write!(f, " cluster={cluster_id}")
    }
}

/// What a partition has given up in a rejoin: the records from `offset` on whose leader epochs are below `epoch`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RejoinPoint {
    /// The first leader epoch after the rejoin.
    pub epoch: LeaderEpoch,
    /// The first offset that is copied again.
    pub offset: Offset,
}

impl RejoinPoint {
    fn parse(text: &str) -> Option<Self> {
        let (epoch, offset) = text.split_once(':')?;
        Some(Self { epoch: LeaderEpoch(epoch.parse().ok()?), offset: Offset(offset.parse().ok()?) })
    }
}

impl fmt::Display for RejoinPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.epoch.0, self.offset.0)
    }
}

/// The key with a partition's rejoin points, which commas separate. A replica can be offline during several rejoins.
pub fn rejoin_points_key(partition: i32) -> String {
    format!("{REJOIN_POINTS_PREFIX}{partition}")
}

/// The partitions in a topic's configs that have rejoin points, with the oldest first.
pub fn rejoin_points(topic: &Overrides) -> impl Iterator<Item = (i32, Vec<RejoinPoint>)> {
    by_partition(topic, REJOIN_POINTS_PREFIX)
        .map(|(index, text)| (index, text.split(',').filter_map(RejoinPoint::parse).collect()))
}

/// The key with the reason why a partition has halted.
pub fn halt_key(partition: i32) -> String {
    format!("{HALT_PREFIX}{partition}")
}

/// The halted partitions in a topic's configs, with the reasons.
pub fn halts(topic: &Overrides) -> impl Iterator<Item = (i32, &str)> {
    by_partition(topic, HALT_PREFIX)
}

fn by_partition<'a>(topic: &'a Overrides, prefix: &'a str) -> impl Iterator<Item = (i32, &'a str)> {
    below(topic, prefix).filter_map(|(index, value)| Some((index.parse().ok()?, value)))
}
