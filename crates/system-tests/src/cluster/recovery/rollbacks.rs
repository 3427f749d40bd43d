//! Some or all nodes go back to snapshots of their disks.

use std::fs;
use std::process::Command;

use anyhow::Result;
use milena_testkit::cluster::CONTROLLER_ID;
use milena_testkit::system;

use super::site::{ALL, Site, TOPIC};

/// The records that an idle quorum writes in two seconds.
const IDLE_RECORDS: i64 = 4;

/// The snapshots of all nodes are seconds apart, and the newest starts last.
pub(super) fn snapshots(site: &mut Site) -> Result<()> {
    site.create(TOPIC, ALL, &[])?;
    take_snapshots(site, &[1])?;
    for id in [2, 3] {
        site.write(TOPIC)?;
        let earlier = site.cluster.wait_for_voters()?.high_watermark;
        site.cluster.wait_for_quorum("newer metadata", |state| state.high_watermark >= earlier + IDLE_RECORDS)?;
        take_snapshots(site, &[id])?;
    }
    roll_back(site, ALL)?;
    site.start(&[1, 2])?;
    site.start(&[3])?;
    site.settle()?;
    site.write(TOPIC).map(drop)
}

/// The only controller forgets leader epochs that both brokers have in their logs, and that broker 1 has left the ISR.
pub(super) fn restored_controller(site: &mut Site) -> Result<()> {
    site.create(TOPIC, &[1, 2], &[])?;
    take_snapshots(site, &[CONTROLLER_ID])?;
    for replicas in [[2, 1], [1, 2]] {
        site.reorder(TOPIC, &replicas)?;
        site.write(TOPIC)?;
    }
    site.stop(1)?;
    site.write(TOPIC)?;
    roll_back(site, &[CONTROLLER_ID])?;
    site.start(&[CONTROLLER_ID, 1, 2])?;
    site.settle()?;
    for replicas in [[1, 2], [2, 1]] {
        site.reorder(TOPIC, &replicas)?;
        site.write(TOPIC)?;
    }
    Ok(())
}

/// Two nodes go back and take other records at the offsets that the third has. Then the third returns and leads.
pub(super) fn rolled_back_pair(site: &mut Site) -> Result<()> {
    site.create(TOPIC, ALL, &[])?;
    take_snapshots(site, &[1, 2])?;
    site.reorder(TOPIC, &[2, 1, 3])?;
    site.reorder(TOPIC, ALL)?;
    let forgotten = site.write(TOPIC)?;
    site.allow_cut(&forgotten);
    roll_back(site, &[1, 2])?;
    site.start(&[1, 2])?;
    site.recover()?;
    site.write(TOPIC)?;
    site.write(TOPIC)?;
    start_with_remedy(site, 3)?;
    site.settle()?;
    site.reorder(TOPIC, &[3, 1, 2])
}

/// Copies the disks of running nodes, all at one instant.
fn take_snapshots(site: &mut Site, ids: &[i32]) -> Result<()> {
    ids.iter().try_for_each(|id| site.cluster.node_mut(*id).pause())?;
    for node in ids.iter().map(|id| site.cluster.node(*id)) {
        system::run(Command::new("cp").arg("-a").arg(node.data_dir()).arg(node.dir().join("snapshot")))?;
    }
    ids.iter().try_for_each(|id| site.cluster.node_mut(*id).resume())?;
    site.settle()
}

/// Switches all machines off, and puts the snapshots of these back.
fn roll_back(site: &mut Site, ids: &[i32]) -> Result<()> {
    site.cluster.kill_all()?;
    for node in ids.iter().map(|id| site.cluster.node(*id)) {
        fs::remove_dir_all(node.data_dir())?;
        fs::rename(node.dir().join("snapshot"), node.data_dir())?;
    }
    site.cluster.lose_power()
}

/// Starts a voter. If it exits with the advice to move its metadata away, does that.
fn start_with_remedy(site: &mut Site, id: i32) -> Result<()> {
    const METADATA: [&str; 2] = ["__cluster_metadata-0", "metadata-log-checkpoint"];
    match site.start(&[id]) {
        Err(error) if error.to_string().contains(&METADATA.join(" and ")) => {
            let node = site.cluster.node(id);
            METADATA.iter().try_for_each(|name| fs::rename(node.data_dir().join(name), node.dir().join(name)))?;
            site.start(&[id])
        }
        result => result,
    }
}
