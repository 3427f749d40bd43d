//! Replaces the replicas of lost brokers, and fills new brokers, as an admin client without stored state.
//!
//! In each round, `driver` reads an overview of the brokers and the reassignments. Only if `engine` asks for it, it also
//! reads a survey of the partitions and the disks, from which the engine decides the next steps.

mod brokers;
mod driver;
mod engine;
mod event;
mod fill;
mod observation;
mod plan;
#[cfg(test)]
mod tests;
mod throttles;

pub use self::driver::{Status, once, preview, watch, watch_with_status};
pub use self::event::{Event, FillObstacle, Obstacle, Progress, Unfit};
pub use self::plan::Move;

/// The operator's limits.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// In bytes per second and broker.
    pub throttle: Option<i64>,
    /// No move starts while more brokers with replicas are down.
    pub max_lost: usize,
    /// Whether a partition may come to span fewer racks.
    pub cross_racks: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { throttle: None, max_lost: 1, cross_racks: false }
    }
}
