//! The commands of `milena` that move records, and the input, output and error handling of all commands. This is not
//! a stable API.
//!
//! Generic and async functions are compiled in the crate that calls them, so a command's `run` is neither.

pub mod acl_resources;
pub mod advertised;
pub mod client_settings;
pub mod command_line;
pub mod commands;
pub mod connect;
pub mod deliveries;
pub mod failure;
pub mod input;
pub mod invocation;
pub mod java_text;
pub mod outage;
pub mod output;
pub mod patterns;
pub mod perf;
mod probe;
pub mod profiles;
pub mod record_writer;
pub mod registry;
mod schemas;
pub mod settings;
pub mod signal;
mod verbose;
