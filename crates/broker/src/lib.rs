//! A broker: the client-facing request handlers, the hosted coordinators, and the broker's side of the cluster. It reaches
//! the controller only by Kafka requests, and learns of changes only from committed metadata.

mod ages;
pub mod api_table;
mod auto_topics;
mod broker_core;
mod cluster_view;
mod coordinators;
mod failover;
mod forwarder;
mod guarded;
mod handlers;
mod history;
mod isr_changes;
mod lifecycle;
mod listeners;
pub mod log_levels;
mod log_progress;
mod monitor;
mod path_warnings;
mod publisher;
mod purgatory;
mod remote_batches;
mod request_threads;
mod schema_lookup;
mod server;
mod settings;
mod share;
mod withdrawal;

pub use handlers::{api_versions_response, apis, check_api_versions, shared};
pub use listeners::{endpoint, listener_spec};
pub use log_progress::LogProgress;
pub use milena_peers::controller_channel::{ControllerTransport, TransportFuture};
pub use monitor::BrokerMonitor;
pub use path_warnings::{PathWarning, PathWarnings};
pub use schema_lookup::{PayloadCheck, SchemaId, SchemaLookup, SchemaStatus};
pub use server::{Broker, BrokerError, BrokerSetup, StoppedBroker};
pub use settings::net_config;
