//! The relay with real processes: MinIO behind a proxy that delays it, real clients, and Kafka's brokers.

mod faults;
mod manual;
mod zones;

use crate::Level::{Full, Quick};
use crate::parts::Part;
pub use zones::Zones;

/// The jobs of the step `relay`. Each needs the machine to itself, because a starved broker rightly leaves the store.
pub const PARTS: [Part; 4] = [
    Part::new("outage", Full, manual::outage),
    Part::new("kafka", Full, faults::with_kafka),
    Part::new("restarts", Full, faults::restarts),
    Part::new("manual", Quick, manual::follow),
];
