//! A node: a controller and a broker in one process, with their startup and shutdown. This is the only crate that knows
//! both sides.

mod controller;
mod controller_apis;
mod directories;
mod endpoints;
mod error;
mod node;
mod quorum;
mod supported;

pub use controller::ControllerTaskError;
pub use endpoints::controller_listener;
pub use error::NodeError;
pub use node::{Node, StartReport};
pub use supported::check_supported;
