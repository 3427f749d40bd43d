//! What the program has found wrong with the node's paths on its host. The broker only passes it on to `milena doctor`.

use std::sync::OnceLock;

/// A path that the host deletes or protects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathWarning {
    /// The path, and what the host does to it.
    pub problem: String,
    /// The remedy.
    pub advice: String,
}

/// The warnings of one node. They are unset in a broker for tests.
#[derive(Default)]
pub struct PathWarnings(pub OnceLock<Vec<PathWarning>>);
