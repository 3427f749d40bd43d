//! Mirroring against real processes: Kafka and Milena as sources, and clients that move to the target.

mod applications;
mod clusters;
mod foreign;
mod gaps;
mod groups;
mod handback;
mod kafka;
mod lab;
mod logins;
mod manual;
mod migration;
mod programs;
mod records;
mod rights;
mod shapes;
mod site;
mod standby;

use milena_testkit::tool::Tool::{
    self, GoClient, Kafka, Kafka2, Kafka3, Kerberos, OpenSsl, PythonPackages, Streams, UserNamespaces,
};

use crate::Part::{self, Compatibility, Default};
use crate::Test;
use lab::{Check, Lab};

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = vec![
        test("foreign/old-versions", Default, &[], foreign::old_versions_without_epochs_are_enough),
        test("foreign/dropped-handshake", Default, &[], foreign::a_dropped_handshake_is_repeated_in_an_older_version),
        test("foreign/batch-boundaries", Default, &[], foreign::other_batch_boundaries_are_trimmed),
        test("foreign/missing-markers", Default, &[], foreign::missing_markers_halt),
        test("foreign/bad-bytes", Default, &[], foreign::bad_bytes_are_not_stored),
        test("migration", Default, &[Kafka, Kafka3, OpenSsl], migration::follow_manual),
        test("standby", Default, &[OpenSsl], standby::follow_manual),
        test("rights", Default, &[OpenSsl], rights::brokers_need_no_further_acl),
        test("handback", Compatibility, &[Kafka], handback::kafka_replaces_each_node),
        test("streams", Compatibility, &[Kafka, Streams], applications::streams),
        test("streams-way-back", Compatibility, &[Streams], applications::streams_on_the_way_back),
        test("renamed", Compatibility, &[Kafka, PythonPackages, UserNamespaces], groups::move_by_name),
        test("restarted", Compatibility, &[Kafka, PythonPackages, GoClient], groups::move_by_restart),
        test("share-groups", Compatibility, &[Kafka], groups::move_share_groups),
        test("logins", Compatibility, &[Kafka, OpenSsl, Kerberos], logins::every_mechanism),
        test("kafka-4.4", Compatibility, &[Kafka], kafka::current),
        test("kafka-2.8", Compatibility, &[Kafka2, OpenSsl], kafka::legacy),
        test("kafka-cluster", Compatibility, &[Kafka], clusters::leaders_move_and_the_bootstrap_broker_stops),
        test("kafka-unclean", Compatibility, &[Kafka], clusters::an_unclean_election_halts),
        test("fillers", Compatibility, &[Kafka, PythonPackages, GoClient], gaps::clients_read_past),
        test("schemas", Compatibility, &[PythonPackages], applications::serializers),
    ];
    tests.extend(shapes::tests());
    tests
}

fn test(name: &str, part: Part, tools: &[Tool], check: Check) -> Test {
    Test::new(format!("mirror/{name}"), part, tools, move |milena| Lab::run(milena, check))
}
