//! Object stores: S3, GCS, Azure, a directory, and a simulated one. Knows nothing of segments.

mod memory;

pub use memory::{Faults, MemoryStore, Operation};
