//! Fixtures for unit tests: metadata images, and partitions on a simulated disk.

pub mod image;
pub mod partitions;
