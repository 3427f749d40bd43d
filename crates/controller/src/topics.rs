//! Topic creation and deletion, and the placement of new replicas.

pub(crate) mod assignment;
pub(crate) mod create;
pub(crate) mod create_partitions;
pub(crate) mod delete;
mod placement;
