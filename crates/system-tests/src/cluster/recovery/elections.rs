//! The operator holds an unclean election, and the broker that was given up returns.

use std::fs;

use anyhow::{Result, ensure};
use milena_testkit::wait::{poll, wait_for};
use serde_json::Value;

use super::records::{self, Records};
use super::site::{STEP, Site, TOPIC};
use super::small_files::set_checkpoint;

/// The records that the election gives up are newer than their replica's checkpointed high watermark.
pub(super) fn recent_tail(site: &mut Site) -> Result<()> {
    give_up_tail(site, STEP).map(drop)
}

/// The broker with the only copy of those records is decommissioned. The command must name the files, or leave them.
pub(super) fn decommission_with_cut_files(site: &mut Site) -> Result<()> {
    let tail = give_up_tail(site, 2 * STEP)?;
    let output = site.try_run("cluster decommission 1 --execute")?;
    let names_files = [&output.out, &output.err].iter().any(|text| text.contains(".cut"));
    if output.code != 0 {
        ensure!(names_files, "{output:?}");
        return Ok(());
    }
    if names_files {
        site.allow_loss(&tail);
    }
    wait_for("the deletion of the replica", || {
        for entry in fs::read_dir(site.cluster.node(1).data_dir())? {
            let path = entry?.path();
            ensure!(path != site.partition_dir(1, TOPIC) && !path.to_string_lossy().ends_with("-delete"), "{path:?}");
        }
        Ok(())
    })
}

/// Broker 2 is elected without the last write, which is returned. Broker 1 then starts with this high watermark.
fn give_up_tail(site: &mut Site, high_watermark: usize) -> Result<Records> {
    site.create(TOPIC, &[1, 2], &[])?;
    site.stop(2)?;
    let tail = site.write(TOPIC)?;
    site.allow_cut(&tail);
    site.cluster.node_mut(1).kill()?;
    set_checkpoint(&site.cluster.node(1).data_dir().join("replication-offset-checkpoint"), TOPIC, high_watermark)?;
    site.start(&[2])?;
    site.recover()?;
    site.write(TOPIC)?;
    site.start(&[1])?;
    site.settle()?;
    ensure!(!site.is_milena() || records::in_cut_files(&site.cluster)? == tail, "the *.cut files do not hold {tail:?}");
    site.expect_condition(1, "kept", "")?;
    Ok(tail)
}

/// After a power loss, the operator does not wait until the session of the missing broker expires.
pub(super) fn dead_candidate(site: &mut Site) -> Result<()> {
    site.create(TOPIC, &[1, 2, 3], &[])?;
    site.cluster.lose_power()?;
    site.start(&[1, 2])?;
    if site.is_milena() {
        let has_candidate =
            |plan: &Value| plan["partitions"][0]["candidate"].is_i64() && plan["partitions"][0]["error"].is_null();
        poll("an election that waits", || site.json("cluster recover"), has_candidate)?;
        let result = site.run("cluster recover --execute -o json")?;
        let election = &serde_json::from_str::<Value>(&result)?["partitions"][0];
        ensure!(election["leader"] == election["candidate"], "{result}");
        site.settle()?;
    } else {
        site.recover()?;
    }
    site.write(TOPIC)?;
    site.start(&[3])
}
