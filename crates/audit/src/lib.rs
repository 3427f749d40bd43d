//! The audit log: one JSON line for each change, failed login and denial.
//!
//! The node that a client is connected to writes the line, from the request and its response. A controller writes none for
//! an Envelope, so a change has one line in the cluster, whichever program the controller is.

mod actor;
mod event;
mod log;
mod names;
mod queue;
mod requests;
mod sink;
mod stamp;

pub use actor::{Actor, Via};
pub use event::{Event, Outcome};
pub use log::{AuditError, AuditLog, AuditWriter};
pub use requests::{AuditedRequest, is_audited, is_sensitive};
