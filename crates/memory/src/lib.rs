//! A node's memory budget. Whatever grows with the input of clients takes its memory from here.
//!
//! The [`Budget`] has one [`Share`] for each [`Use`], and nothing else makes one. A buffer holds a [`Lease`] of its
//! share for as long as it lives. At its share, a component waits, evicts or refuses. The shares lend each other
//! nothing, so a request that holds one lease and waits for another cannot be stuck behind its own kind.
//!
//! The buffers that a setting of Kafka sizes are in `milena_config::broker::MemoryBudget`, which adds up both.

mod share;
mod uses;

pub use share::{Exhausted, Lease, Share};
pub use uses::Use;

/// The shares of one node. Clones share them.
#[derive(Debug, Clone)]
pub struct Budget(std::sync::Arc<[Share]>);

impl Budget {
    /// The budget of a node that may take `limit` bytes in all, or that has no limit.
    pub fn new(limit: Option<u64>) -> Self {
        Self(Use::ALL.iter().map(|&purpose| Share::new(purpose, purpose.bytes(limit))).collect())
    }

    /// The share of one use.
    pub fn share(&self, purpose: Use) -> &Share {
        &self.0[purpose as usize]
    }

    /// The shares of all uses.
    pub fn shares(&self) -> &[Share] {
        &self.0
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(None)
    }
}
