//! What the program has found wrong with the node's paths on its host. The broker only passes it on to `milena doctor`.

use std::sync::OnceLock;

use milena_metrics::{Collector, Exposition};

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

/// It has no metrics. The registry is where a node finds what its program shares with it.
impl Collector for PathWarnings {
    fn collect(&self, _: &mut Exposition) {}
}
