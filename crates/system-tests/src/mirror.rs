//! Mirroring against real processes: Kafka and Milena as sources, and clients that move to the target.

mod applications;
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
mod site;
mod standby;

use crate::Level::{Full, Quick};
use crate::parts::Part;
use lab::Lab;

/// The jobs of the step `mirror`, the longest first.
pub const PARTS: [Part; 15] = [
    Part::new("handback", Full, |it| Lab::run(it, &[handback::kafka_replaces_each_node])),
    Part::new("streams", Full, |it| Lab::run(it, &[applications::streams])),
    Part::new("renamed", Full, |it| Lab::run(it, &[groups::move_by_name])),
    Part::new("restarted", Full, |it| Lab::run(it, &[groups::move_by_restart])),
    Part::new("share-groups", Full, |it| Lab::run(it, &[groups::move_share_groups])),
    Part::new("logins", Full, |it| Lab::run(it, &[logins::every_mechanism])),
    Part::new("kafka-4.4", Full, |it| Lab::run(it, &[kafka::current])),
    Part::new("kafka-2.8", Full, |it| Lab::run(it, &[kafka::legacy])),
    Part::new("fillers", Full, |it| Lab::run(it, &[gaps::clients_read_past])),
    Part::new("schemas", Full, |it| Lab::run(it, &[applications::serializers])),
    Part::new("migration", Quick, |it| Lab::run(it, &[migration::follow_manual])),
    Part::new("standby", Quick, |it| Lab::run(it, &[standby::follow_manual])),
    Part::new("foreign", Quick, |it| Lab::run(it, &foreign::CHECKS)),
    Part::new("rights", Quick, |it| Lab::run(it, &[rights::brokers_need_no_further_acl])),
    Part::new("lints", Quick, |_| programs::lint()),
];
