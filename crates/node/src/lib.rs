//! A node: a controller and a broker in one process, with their startup and shutdown. This is the only crate that knows
//! both sides.

pub mod controller;
mod controller_apis;
mod directories;
mod error;
mod node;
mod roles;

pub use error::NodeError;
pub use node::{Node, StartReport};
pub use roles::{check_supported, controller_listener};
