//! The decisions and obstacles of healing, each as one line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use indicatif::HumanBytes;
use jiff::SignedDuration;
use milena_client::TopicPartition;

use super::plan::Move;
use crate::abbreviate;
use crate::cluster_state::{HiddenTopics, unconfirmed};
use crate::recovery::brokers;
use crate::throttle::RATES;

/// A decision, a result or a new obstacle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The loop has reached the cluster, and counts this time for each broker that is down.
    Watching(Duration),
    /// A round has failed with this error, and will be repeated.
    Failed(String),
    /// The throttled replicas of this topic stay as they are, because of this error.
    ThrottleKept(String, String),
    /// The login may not describe these topics, so they do not heal.
    Hidden(HiddenTopics),
    /// These brokers do not respond, and may have the only replica of such a topic.
    Unconfirmed(BTreeSet<i32>),
    /// A broker is fenced or unregistered.
    Down(i32),
    /// A broker is active again, or for the first time.
    Up(i32),
    /// A broker with replicas has been down for too long.
    Lost(i32),
    /// A lost broker has no replicas left.
    Healed(i32),
    /// A broker begins to get its share.
    Filling(i32),
    /// It waits for its share, because it can take no replica.
    Unfit(i32, Unfit),
    /// Its fill waits or ends early, for a reason other than its own health.
    FillBlocked(i32, FillObstacle),
    /// It gets no more, and has this many replicas.
    Filled(i32, usize),
    /// A move starts.
    Move(Move),
    /// How far the running moves have come.
    Progress(Progress),
    /// The moves on a broker are limited to this rate of another client, which is below the loop's, if that has one.
    LowerRate(i32, i64),
    /// A running move counts as healing.
    Resumed(TopicPartition),
    /// A move is complete.
    Moved(TopicPartition),
    /// A move is cancelled, and its partition is planned again.
    Cancelled(TopicPartition, Obstacle),
    /// These partitions have met an obstacle.
    Blocked(Vec<TopicPartition>, Obstacle),
}

impl Event {
    /// The name in JSON.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Watching(_) => "watching",
            Self::Failed(_) | Self::ThrottleKept(..) => "failed",
            Self::Hidden(_) => "hidden",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::Down(_) => "down",
            Self::Up(_) => "up",
            Self::Lost(_) => "lost",
            Self::Healed(_) => "healed",
            Self::Filling(_) => "filling",
            Self::Unfit(..) => "unfit",
            Self::FillBlocked(..) => "fill-blocked",
            Self::Progress(_) => "progress",
            Self::LowerRate(..) => "lower-rate",
            Self::Filled(..) => "filled",
            Self::Move(_) => "move",
            Self::Resumed(_) => "resumed",
            Self::Moved(_) => "moved",
            Self::Cancelled(..) => "cancelled",
            Self::Blocked(..) => "blocked",
        }
    }

    /// The broker, if the event is about one.
    pub const fn broker(&self) -> Option<i32> {
        match self {
            Self::Down(id)
            | Self::Up(id)
            | Self::Lost(id)
            | Self::Healed(id)
            | Self::Filling(id)
            | Self::Unfit(id, _)
            | Self::FillBlocked(id, _)
            | Self::LowerRate(id, _)
            | Self::Filled(id, _) => Some(*id),
            _ => None,
        }
    }

    /// The partition, if the event is about one move.
    pub const fn partition(&self) -> Option<&TopicPartition> {
        match self {
            Self::Move(Move { name, .. }) | Self::Resumed(name) | Self::Moved(name) | Self::Cancelled(name, _) => {
                Some(name)
            }
            _ => None,
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Watching(after) => {
                let after = SignedDuration::try_from(*after).unwrap_or(SignedDuration::MAX);
                write!(f, "watching the cluster: a broker is lost once it has been down for {after:#}")
            }
            Self::Failed(error) => write!(f, "retrying after an error: {error}"),
            Self::ThrottleKept(topic, error) => write!(f, "the throttle of topic {topic} cannot be changed: {error}"),
            Self::Hidden(hidden) => write!(f, "{hidden}; they are not healed"),
            Self::Unconfirmed(silent) => f.write_str(&unconfirmed(silent)),
            Self::Down(id) => write!(f, "broker {id} is down"),
            Self::Up(id) => write!(f, "broker {id} is up"),
            Self::Lost(id) => write!(f, "broker {id} is lost"),
            Self::Healed(id) => write!(f, "all replicas of broker {id} are replaced"),
            Self::Filling(id) => write!(f, "filling broker {id}"),
            Self::Unfit(id, why) => write!(f, "filling must wait: broker {id} {}", why.phrase()),
            Self::Filled(id, replicas) => write!(f, "filling broker {id} has ended; replicas on it: {replicas}"),
            Self::FillBlocked(id, obstacle) => write!(f, "broker {id} does not get its share: {}", obstacle.phrase()),
            Self::Progress(Progress { moves, copied, total }) => {
                let [copied, total] = [copied, total].map(|bytes| HumanBytes(bytes.unsigned_abs()));
                write!(f, "{copied} of {total} are copied; running moves: {moves}")
            }
            Self::LowerRate(id, rate) => write!(
                f,
                "broker {id} has a lower throttle of {}/s, which applies to the moves; if no reassignment needs \
                 it, run `milena config unset broker {id} {}`, or the same for `default`",
                HumanBytes(rate.unsigned_abs()),
                RATES.join(" ")
            ),
            Self::Move(Move { name, old, new, .. }) if new.iter().all(|id| old.contains(id)) => {
                write!(f, "prefer broker {} as the leader of {name}", new[0])
            }
            Self::Move(Move { name, old, new, bytes }) => {
                write!(f, "move {name} from {old:?} to {new:?} ({})", HumanBytes(bytes.unsigned_abs()))
            }
            Self::Resumed(name) => write!(f, "{name} is already moving off a lost broker"),
            Self::Moved(name) => write!(f, "{name} has moved"),
            Self::Cancelled(name, obstacle) => write!(f, "cancel the move of {name}: {obstacle}"),
            Self::Blocked(names, obstacle) => write!(f, "{} must wait: {obstacle}", abbreviate(names)),
        }
    }
}

/// The running moves. The bytes include those of the moves that have completed beside or before them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of moves.
    pub moves: usize,
    /// The bytes that their new replicas have.
    pub copied: i64,
    /// The bytes that those need.
    pub total: i64,
}

/// Why a broker does not get its share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FillObstacle {
    /// Another client is moving partitions.
    OtherMove,
    /// A partition or a broker is not healthy.
    Unhealthy,
    /// The other brokers have racks.
    NoRack,
    /// It is to stay empty.
    Cordoned,
    /// The remaining partitions do not fit.
    Space,
    /// Only the loop fills.
    SingleRun,
}

impl FillObstacle {
    /// The name in JSON.
    pub const fn kind(self) -> &'static str {
        match self {
            Self::OtherMove => "other-move",
            Self::Unhealthy => "unhealthy",
            Self::NoRack => "no-rack",
            Self::Cordoned => "cordoned",
            Self::Space => "space",
            Self::SingleRun => "single-run",
        }
    }

    const fn phrase(self) -> &'static str {
        match self {
            Self::OtherMove => "it waits for the end of another client's reassignment",
            Self::Unhealthy => "it waits until the cluster is healthy; see `milena doctor`",
            Self::NoRack => "it has no rack, but the others have one; restart it with broker.rack",
            Self::Cordoned => "it is cordoned",
            Self::Space => "further replicas would make it over 80 % full",
            Self::SingleRun => "a single run makes it no leader; `milena cluster rebalance` does",
        }
    }
}

/// Why a partition does not move.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// These brokers are down, which are too many.
    Outage(BTreeSet<i32>),
    /// It has no leader to copy from.
    Offline,
    /// The remaining replicas may need the lost one for their repair.
    LastCopy,
    /// Its leader has not reported its size.
    UnknownSize,
    /// Every active broker has a replica.
    TooFewBrokers,
    /// These brokers cannot take the replica.
    Destination(BTreeMap<i32, Unfit>),
    /// It would span fewer racks.
    Racks,
    /// Another client is moving it.
    OtherMove,
    /// Its new replica does not catch up.
    Stalled,
    /// The controller has returned this error.
    Rejected(String),
}

impl Obstacle {
    /// The name in JSON.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Outage(_) => "outage",
            Self::Offline => "offline",
            Self::LastCopy => "last-copy",
            Self::UnknownSize => "unknown-size",
            Self::TooFewBrokers => "too-few-brokers",
            Self::Destination(_) => "destination",
            Self::Racks => "racks",
            Self::OtherMove => "other-move",
            Self::Stalled => "stalled",
            Self::Rejected(_) => "rejected",
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Outage(down) => write!(f, "{} are down, which is more than --max-lost", brokers(down)),
            Self::Offline => f.write_str("there is no leader to copy from; see `milena cluster recover`"),
            Self::LastCopy => {
                f.write_str("the broker that would leave may have the only intact copy of some records; see `milena doctor`")
            }
            Self::UnknownSize => f.write_str("the leader does not report the size; see `milena doctor`"),
            Self::TooFewBrokers => f.write_str("every active broker has a replica already; add a broker"),
            Self::Destination(unfit) => {
                f.write_str(&abbreviate(unfit.iter().map(|(id, why)| format!("broker {id} {}", why.phrase()))))
            }
            Self::Racks => f.write_str(
                "only racks that have a replica can take another; add a broker to the lost one's rack, or pass --cross-racks",
            ),
            Self::OtherMove => f.write_str("another client's reassignment is running"),
            Self::Stalled => {
                f.write_str("the new replica's lag has not fallen for 5 minutes; the throttle may be below the rate of writes")
            }
            Self::Rejected(error) => write!(f, "the controller has rejected the move: {error}"),
        }
    }
}

/// Why a broker cannot take a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unfit {
    /// It is fenced or unregistered.
    Down,
    /// It has not described its log directories.
    Unresponsive,
    /// Leaders keep it out of their ISRs, or its disk hangs.
    Slow,
    /// Each of its log directories is cordoned or has failed.
    Cordoned,
    /// The directory of the new replica has failed.
    FailedDirectory,
    /// It does not report the size of its volumes.
    UnknownSpace,
    /// It would have too little space left.
    Full,
}

impl Unfit {
    const fn phrase(self) -> &'static str {
        match self {
            Self::Down => "is down",
            Self::Unresponsive => "does not respond",
            Self::Slow => "is slow",
            Self::Cordoned => "has only cordoned or failed log directories",
            Self::FailedDirectory => "has a failed log directory",
            Self::UnknownSpace => "does not report its free space",
            Self::Full => "would be over 80 % full or below twice its minimum free space",
        }
    }
}
