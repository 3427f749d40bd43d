//! A node's memory budget. Whatever grows with the input of clients takes its memory from here.
//!
//! The [`Budget`] has one [`Share`] for each [`Use`], and nothing else makes one. A buffer holds a [`Lease`] of its
//! share for as long as it lives. At its share, a component waits, evicts or refuses. The shares lend each other
//! nothing, so a request that holds one lease and waits for another cannot be stuck behind its own kind.
//!
//! The buffers that a setting of Kafka sizes are in `milena_config::broker::MemoryBudget`, which adds up both.

mod share;
mod uses;

pub use share::{Exhausted, Lease, Part, Share};
pub use uses::{SMALLEST_LIMIT, Use};

/// The shares of one node. Clones share them.
#[derive(Debug, Clone)]
pub struct Budget(std::sync::Arc<[Share]>);

impl Budget {
    /// The shares have their smallest sizes at a `scale` of [`SMALLEST_LIMIT`], and grow in proportion to it. A node's scale
    /// is about its memory limit, less what its settings take. Without one, the shares have their largest sizes.
    pub fn new(scale: Option<u64>) -> Self {
        Self(Use::ALL.iter().map(|&purpose| Share::new(purpose, purpose.bytes(scale))).collect())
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
