//! `cargo xtask tiered`: tiered storage beside Apache Kafka on a directory, and on object servers.

mod compared;
mod handover;
mod metric_names;
mod mixed;
mod outage;
mod servers;
pub mod stores;
mod switched_off;
pub mod topic;

use crate::Level;
use crate::parts::Part;

/// Options of `cargo xtask tiered`.
#[derive(clap::Args)]
pub struct Args {
    /// Only these comma-separated parts
    #[arg(long, value_delimiter = ',', value_parser = PARTS.map(|part| part.name))]
    pub only: Vec<String>,
}

/// All parts, the longest first.
pub const PARTS: [Part; 10] = [
    Part::new("mixed", Level::Full, mixed::run),
    Part::new("switched-off-cluster", Level::Full, switched_off::cluster),
    Part::new("outage", Level::Quick, outage::run),
    Part::new("compared-recording", Level::Full, compared::check_recording),
    Part::new("compared", Level::Quick, compared::replay),
    Part::new("handover", Level::Full, handover::run),
    Part::new("switched-off", Level::Quick, switched_off::single_node),
    Part::new("azure", Level::Full, servers::azure),
    Part::new("aiven", Level::Quick, servers::aiven),
    Part::new("one-flag", Level::Quick, servers::one_flag),
];
