//! The API that commit 7897e2d3 added.

mod client;
mod formats;
mod program;
mod testing;
