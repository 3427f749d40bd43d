//! Counters, histograms and the Prometheus text format.
//!
//! A component keeps its own counters, and reports them and its gauges as a [`Collector`]. Names and labels exist only
//! during a scrape, so recording a value needs no lookup.

mod counter;
mod exposition;
mod histogram;
mod registry;
mod slot;
mod window;

pub use counter::{Counter, Striped};
pub use exposition::{CONTENT_TYPE, Exposition, Family, Labels};
pub use histogram::{Distribution, Histogram};
pub use registry::{Collector, Registry};
pub use slot::Slot;
pub use window::Window;
