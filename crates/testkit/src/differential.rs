//! Differential tests: the same requests go to Apache Kafka and to Milena. A case has an id, a description and an
//! outcome recorded from Apache Kafka (`data/oracle-cases.jsonl.gz`). Either the code in `areas` derives the requests
//! from the id, or the case lists them (`steps`). [`requests`] is a second table of single requests, whose outcomes are
//! only compared between the servers.

mod areas;
pub mod cases;
mod context;
mod differences;
mod normalise;
pub mod requests;
pub mod runner;
mod spec;
mod steps;

pub use normalise::error_name;
