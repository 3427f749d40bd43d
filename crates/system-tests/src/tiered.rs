//! Tiered storage beside Apache Kafka on a directory, and on object servers.

mod compared;
mod handover;
mod metric_names;
mod mixed;
mod outage;
mod servers;
pub mod stores;
mod switched_off;
pub mod topic;

use milena_testkit::tool::Tool::{Azurite, Kafka, KafkaTiered, Minio, PythonPackages};

use crate::Part::{Compatibility, Default, Recordings};
use crate::Test;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::counting("tiered/compared", Default, &[], compared::replay),
        Test::new("tiered/outage", Default, &[Minio], outage::run),
        Test::new("tiered/switched-off", Default, &[Kafka, KafkaTiered], switched_off::single_node),
        Test::new("tiered/aiven", Default, &[Minio], servers::aiven),
        Test::new("tiered/one-flag", Default, &[Minio], servers::one_flag),
        Test::new("tiered/mixed", Compatibility, &[Kafka, KafkaTiered, PythonPackages], mixed::run),
        Test::new("tiered/switched-off-cluster", Compatibility, &[Kafka, KafkaTiered], switched_off::cluster),
        Test::new("tiered/handover", Compatibility, &[Kafka, KafkaTiered], handover::run),
        Test::new("tiered/azure", Compatibility, &[Azurite], servers::azure),
        Test::counting("tiered/compared-recording", Recordings, &[Kafka, KafkaTiered], compared::check_recording),
    ]
}
