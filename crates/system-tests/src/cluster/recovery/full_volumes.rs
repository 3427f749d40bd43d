//! Three nodes with one small volume each, which a producer fills, and then another process.

use anyhow::{Context, Result, ensure};
use milena_testkit::wait::poll;

use super::site::{ALL, Site, TOPIC};
use crate::cluster::requests::{ACKS_ALL, LONG_TIMEOUT_MS, serving_leaders};

const FLOOD: &str = "flood";
const KAFKA_STORAGE_ERROR: i16 = 56;

/// Only producers stop, the nodes start without a free byte, and deleting the topic is all that the operator does.
pub(super) fn fill_and_free(site: &mut Site) -> Result<()> {
    ALL.iter().try_for_each(|id| site.move_to_small_disk(*id).map(drop))?;
    site.create(TOPIC, ALL, &[])?;
    flood(site)?;
    site.run(&format!("group reset readers --topic {TOPIC} --to-earliest --execute"))?;
    ensure!(ALL.iter().all(|id| !site.cluster.node(*id).log().contains("No space left")), "a volume was filled");

    ALL.iter().try_for_each(|id| site.cluster.node_mut(*id).kill().map(drop))?;
    site.disks.iter().try_for_each(|disk| disk.fill().map(drop))?;
    site.start(ALL)?;
    site.expect_no_harm()?;

    site.run(&format!("topic delete {FLOOD}"))?;
    site.run("cluster health --brokers 3 --wait 120")?;
    site.write(TOPIC)?;
    site.expect_no_harm()
}

/// Writes until the leader has no space, and checks how that is explained.
fn flood(site: &Site) -> Result<()> {
    site.run("config set broker default log.segment.delete.delay.ms=3600000")?;
    site.cluster.create_topic(FLOOD, &[ALL], &[("retention.ms", "-1")])?;
    let leader = serving_leaders(&site.cluster, FLOOD)?[0];
    let value = "x".repeat(500_000);
    let mut responses = std::iter::repeat_with(|| leader.produce(&site.cluster, &value, ACKS_ALL, LONG_TIMEOUT_MS));
    let rejected =
        responses.find(|it| !matches!(it, Ok(response) if response["errorCode"] == 0)).context("a response")??;
    let has_reason = rejected["errorMessage"].to_string().contains("milena.log.min.free.bytes");
    ensure!(rejected["errorCode"] == KAFKA_STORAGE_ERROR && has_reason, "{rejected}");
    for command in ["doctor", "cluster health"] {
        let is_named = |line: &str| line.contains("data on broker") && line.contains("rejected; growing: flood");
        poll("the full directory", || site.try_run(command), |it| it.code == 1 && it.out.lines().any(is_named))?;
    }
    Ok(())
}
