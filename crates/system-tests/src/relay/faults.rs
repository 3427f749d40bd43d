//! The Java client and librdkafka on a relayed topic, while nodes restart or are Kafka's.

use anyhow::{Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Resource};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};

use super::Zones;
use crate::cluster::workload::{Programs, Timeouts, Workload};

const TOPIC: &str = "relayed";
const ENABLE: &str = "milena.relay.enable";

/// Checks the clients' history after `steps`.
fn under_load(options: &Options, steps: fn(&mut Zones, &mut Workload) -> Result<()>) -> Result<()> {
    let programs = Programs::build()?;
    let brokers = vec![options.clone().set("milena.relay.min.bytes", "0"); 3];
    Zones::start(vec![options.clone()], brokers)?.run(|zones| {
        let mut workload =
            Workload::start(&zones.cluster, options.kind(), &programs, TOPIC, "consumer", Timeouts::Short)?;
        zones.cluster.alter_configs(Resource::Topic(TOPIC), &[(ENABLE, Some("true"))])?;
        steps(zones, &mut workload)?;
        println!("relay: {}", workload.finish(&zones.cluster)?);
        Ok(())
    })
}

/// Markers go directly, and are a large part of this load.
fn expect_relayed(zones: &Zones, workload: &mut Workload, when: &str, excused: &[&str]) -> Result<()> {
    zones.cluster.wait_for_preferred_leaders(TOPIC)?;
    workload.wait_for_progress(when)?;
    let before = zones.routes(TOPIC)?;
    workload.wait_for_progress(when)?;
    zones.routes(TOPIC)?.expect_stored_since(&before, &[excused, &["small"]].concat()).map(drop)
}

pub(super) fn restarts(options: &Options) -> Result<()> {
    under_load(options, |zones, workload| {
        for (id, is_killed) in [(1, true), (2, true), (1, false), (2, false), (3, false)] {
            let node = zones.cluster.node_mut(id);
            _ = if is_killed { node.kill()? } else { node.stop()? };
            workload.wait_for_progress("without a broker")?;
            node.start()?;
            expect_relayed(zones, workload, "after a restart", &[])?;
        }
        Ok(())
    })
}

/// Each broker leads one partition, and follows two.
pub(super) fn with_kafka(options: &Options) -> Result<()> {
    under_load(options, |zones, workload| {
        expect_relayed(zones, workload, "on Milena", &[])?;
        let direct = zones.routes(TOPIC)?.of("off");
        workload.stop_reading_offsets();
        for id in [3, 2, 1, CONTROLLER_ID] {
            let node = zones.cluster.node_mut(id);
            node.stop()?;
            node.set_kind(Kind::Kafka(oracle::jars()?));
            workload.slowed(|| node.start())?;
            zones.cluster.wait_for_brokers()?;
            zones.cluster.wait_for_preferred_leaders(TOPIC)?;
            workload.wait_for_progress("with Kafka")?;
            if id == 3 {
                expect_relayed(zones, workload, "with one Kafka broker", &["off"])?;
                ensure!(zones.routes(TOPIC)?.of("off") > direct, "Kafka's bytes are not counted");
            }
        }
        zones.cluster.alter_configs(Resource::Topic(TOPIC), &[(ENABLE, None), ("retention.bytes", Some("-1"))])
    })
}
