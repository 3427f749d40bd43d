//! The tests of the storage and of Kafka's tools.

use milena_testkit::tool::Tool::{Kafka, Strace, UserNamespaces};

use crate::Part::{Compatibility, Default};
use crate::Test;
use crate::storage::{
    binary, compacted, corrupt_files, corrupt_metadata, dump, failed_disk, handover, kafka_reads, killed, many, order,
    resumed,
};
use crate::tools::recorded::{self, ALIASES, GROUP_TOOLS};
use crate::tools::{self, aliases, outage};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("files/outage-commands", Default, &[], outage::commands::run),
        Test::counting("files/outage-tools", Default, &[], outage::replay),
        Test::counting("files/aliases", Default, &[], |it| ALIASES.replay(it)),
        Test::counting("files/group-tools", Default, &[], recorded::group_tools),
        Test::counting("files/killed", Default, &[], killed::run),
        Test::counting("files/killed-full-disk", Default, &[UserNamespaces], killed::on_full_disk),
        Test::counting("files/corrupt-metadata", Default, &[], corrupt_metadata::starts),
        Test::counting("files/kafka-reads", Default, &[Kafka], kafka_reads),
        Test::new("files/failed-disk", Default, &[Strace], failed_disk::run),
        Test::new("files/order", Default, &[Strace], order::check),
        Test::counting("files/consumer-tools", Compatibility, &[Kafka], aliases::compare_consumer_tools),
        Test::counting("files/handover", Compatibility, &[Kafka], |it| handover::run(binary(it)?)),
        Test::counting("files/aliases-kafka", Compatibility, &[Kafka], aliases::compare_on_kafka),
        Test::counting("files/corrupt-files", Compatibility, &[Kafka], corrupt_files::compare),
        Test::counting("files/dump", Compatibility, &[Kafka], |it| dump::compare(binary(it)?)),
        Test::counting("files/tools", Compatibility, &[Kafka], tools::compare),
        Test::new("files/running-tools", Compatibility, &[Kafka], tools::running::compare),
        Test::counting("files/compacted", Compatibility, &[Kafka], compacted::compare),
        Test::counting("files/group-tools-kafka", Compatibility, &[Kafka], aliases::compare_group_tools_on_kafka),
        Test::new("files/many", Compatibility, &[], many::starts),
        Test::new("files/resumed", Compatibility, &[Kafka], resumed::run),
        // Kafka's tools run against Milena here, so these are no checks of Kafka alone.
        Test::counting("files/aliases-recording", Compatibility, &[Kafka], |it| ALIASES.check_recording(it)),
        Test::counting("files/group-tools-recording", Compatibility, &[Kafka], |it| GROUP_TOOLS.check_recording(it)),
        Test::counting("files/outage-tools-recording", Compatibility, &[Kafka], outage::check_recording),
    ]
}
