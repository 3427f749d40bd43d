//! Deterministic simulation: whole nodes on one thread, with a simulated clock, disk and network.
