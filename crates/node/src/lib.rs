//! A node: a broker, a controller or both in one process, with their startup and shutdown. This is the only crate that
//! knows both sides.

mod certificates;
mod controller;
mod controller_apis;
mod directories;
mod endpoints;
mod error;
mod http_client;
mod https;
mod monitor;
mod node;
mod quorum;
mod quorum_member;
mod registry;
mod supported;
mod transport;

pub use controller::ControllerTaskError;
pub use endpoints::{controller_listener, standalone_voter};
pub use error::NodeError;
pub use http_client::http_client_address;
pub use https::{https_source, https_source_for_logins};
pub use monitor::Monitor;
pub use node::{Node, StartReport};
pub use quorum::FormerCluster;
pub use registry::RegistryAccess;
pub use supported::check_supported;
