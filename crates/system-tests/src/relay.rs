//! The relay with real processes: MinIO behind a proxy that delays it, real clients, and Kafka's brokers.

mod faults;
mod manual;
mod zones;

use milena_testkit::tool::Tool::{Iproute2, Kafka, Kcat, Minio, PythonPackages};

use crate::Part::{Clusters, Default};
use crate::Test;
pub use zones::Zones;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("relay/manual", Default, &[Minio, Iproute2, Kafka, Kcat], manual::follow),
        Test::new("relay/outage", Clusters, &[Minio, Iproute2, Kafka], manual::outage),
        Test::new("relay/kafka", Clusters, &[Minio, Iproute2, Kafka, PythonPackages], faults::with_kafka),
        Test::new("relay/restarts", Clusters, &[Minio, Iproute2, Kafka, PythonPackages], faults::restarts),
    ]
}
