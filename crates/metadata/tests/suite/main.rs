//! The integration tests, in one binary because each binary costs link time.

mod image;
mod loader;
mod partition_index;
