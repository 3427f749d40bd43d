//! Changes to existing partitions: leader, ISR, replicas and their directories.

pub(crate) mod alter_partition;
mod assignment;
pub(crate) mod change;
mod comparison;
pub(crate) mod directories;
pub(crate) mod elect_leaders;
pub(crate) mod periodic_elections;
pub(crate) mod reassignments;
pub(crate) mod rollback;
