//! Plans and carries out the partition moves of a rebalance or a decommission.

mod error;
mod execute;
mod moves;
mod plan;

pub use self::error::MoveError;
pub use self::execute::{Event, execute};
pub(crate) use self::execute::{MAX_MOVING, reassign};
pub use self::moves::{BrokerChange, BrokerLoad, Moves, PartitionChange, Proposal};
pub use self::plan::{Brokers, Goal, Measure, Sizes, TooFewBrokers, plan};
