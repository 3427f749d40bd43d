//! The nodes of the cluster, and state that belongs to the whole cluster.

pub(crate) mod evacuation;
pub(crate) mod features;
pub(crate) mod heartbeat;
mod min_isr;
pub(crate) mod producer_ids;
pub(crate) mod registration;
pub(crate) mod sessions;
pub(crate) mod unregister_broker;
pub(crate) mod unregister_controller;
