//! Deterministic simulation of whole nodes and real clients on one thread.
//!
//! [`run`] gives a test a [`Simulation`]: hosts on a simulated network and clock, each node with a [`SimDisk`](milena_io::SimDisk).
//! The seed decides every latency, fault and random number, so a run can be replayed, with its logs:
//!
//! ```text
//! MILENA_SEED=7 RUST_LOG=debug cargo xtask test -p sim power_loss -- --include-ignored --nocapture
//! ```
//!
//! A simulation can hold several clusters. Hosts whose names have the same domain, as `node-1.b` and `clients.b`, belong to one.
//!
//! A job of a thread pool runs atomically here, so the simulator finds no races between threads. It also covers neither
//! `sendfile` nor the page cache.

/// Copies of a node's disks.
mod backup;
/// The requests of share consumers.
mod capture;
/// How far each partition was compacted.
mod cleanings;
/// Clients on the simulated network.
mod clients;
/// A host's clocks.
mod clock;
/// The cluster of a host.
mod domain;
/// One node's disk and process.
mod machine;
/// TCP between hosts.
mod network;
/// The tasks of one process.
mod process;
/// Checks of the quorum's messages.
mod quorum;
/// Requests to the schema registry.
mod registry;
/// The thread that a run has to itself, with its logs and panics.
mod runner;
/// Hosts, faults and the passing of time.
mod simulation;
/// The record of a run.
mod trace;
/// The warnings and errors that a run logs.
mod warnings;

pub use backup::Backup;
pub use capture::CapturedConnection;
pub use cleanings::cleaned_to;
pub use clients::ClientFactory;
pub use network::{DnsFault, LinkFault, PORT};
pub use process::Limp;
pub use quorum::{CONTROLLER_PORT, QuorumStatus};
pub use registry::Registry;
pub use runner::{run, run_traced};
pub use simulation::{ClientHost, Connection, Crash, Simulation};
pub use trace::Trace;
pub use warnings::{Warning, take_warnings};
