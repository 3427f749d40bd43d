//! Tests the client against an in-process broker, or the one in `MILENA_TEST_BOOTSTRAP`.

#![allow(unreachable_pub)] // Nothing is exported; `pub` marks what a module offers to other modules.

mod cluster;
mod common;
mod consumer;
mod groups;
mod producer;
mod read;
mod share;
mod transactions;
