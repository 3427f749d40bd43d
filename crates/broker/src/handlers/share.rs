//! The handlers of share partitions and of the share coordinator.

mod acknowledgements;
pub(super) mod share_acknowledge;
pub(super) mod share_fetch;
pub(super) mod share_group_state;
