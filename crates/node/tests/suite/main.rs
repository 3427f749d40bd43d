//! Tests of a whole broker inside the test's own process, over real connections: no other program is needed.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the nodes and their clients use real time")]
#![allow(unreachable_pub, reason = "a test has no public surface; `pub` says what a module offers to the others")]

#[path = "../common/mod.rs"]
mod common;

mod api_table;
mod authorization;
mod client_settings;
mod compaction;
mod connections;
mod controller_listener;
mod damage;
mod deletion;
mod directories;
mod faults;
mod flush;
mod group_protocols;
mod groups;
mod live_settings;
mod process;
mod producers;
mod record_rules;
mod restart;
mod scale;
mod share_partitions;
mod start;
mod tiered_reads;
mod topics;
mod transactions;
mod transcripts;
mod versions;
