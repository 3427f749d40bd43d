//! The contract of `Disk`, and the faults of the simulated disk.

mod conformance;
mod sim;
