//! Converts records with schemas from a mock registry and from files.

mod files;
mod mock;
mod registry;
