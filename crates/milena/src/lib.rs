//! The library part of Milena: [`testing`], an in-process broker for tests.

/// An in-process broker for tests.
pub mod testing;
