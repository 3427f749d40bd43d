//! Disk, clock and randomness as traits: the real ones and simulated ones.
//!
//! Defines the traits ([`Disk`], [`File`], [`Clock`], [`Rng`]) with their production and test implementations. Knows
//! nothing of Kafka's file formats. The system calls that differ between operating systems are in [`platform`].

pub mod background;
pub mod clock;
pub mod disk;
pub mod objects;
mod page_cache;
pub mod platform;
mod real;
pub mod rng;
mod sim;

pub use clock::{Clock, RealClock, SimClock};
pub use disk::{
    BLOCK_BYTES, BlockBuffer, Blocks, Disk, DiskLock, DurableFile, Entry, File, FileExt, FileOwner, Metadata, OpenMode,
    Space, is_disk_failure, is_out_of_files,
};
pub use page_cache::{CachedOnly, Guess};
pub use real::{RealDisk, close_idle_file, open_files_limit};
pub use rng::{RealRng, Rng, SimRng};
pub use sim::{Fault, FaultKind, SimDisk, StepKind};
