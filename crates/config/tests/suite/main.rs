//! The integration tests, in one binary because each binary costs link time.

mod alter;
mod conf;
mod describe;
mod memory;
mod mirror;
mod policy;
mod reads;
mod start;
mod validation;
