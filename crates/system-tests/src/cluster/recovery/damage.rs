//! A batch is corrupt, and cannot be repaired at once or at all.

use std::fs::{self, File};
use std::io::Write;

use anyhow::{Context, Result, ensure};

use super::records::Records;
use super::site::{ALL, STEP, Site, TOPIC};
use crate::cluster::logs;
use crate::cluster::requests::Replica;

/// The size of the segment that needs a repair, and the free space of its disk, which is enough for ordinary writes.
const SEGMENT_BYTES: usize = 10 << 20;
const FREE_BYTES: u64 = 8 << 20;

/// The repair waits, its node keeps leading another partition, and the repair completes once there is space.
pub(super) fn repair_without_space(site: &mut Site) -> Result<()> {
    let disk = site.move_to_small_disk(1)?;
    site.create("busy", ALL, &[])?;
    site.create(TOPIC, &[2, 1, 3], &[("max.message.bytes", &SEGMENT_BYTES.to_string())])?;
    let large = site.write_value(TOPIC, &"x".repeat(SEGMENT_BYTES / STEP))?;
    site.write(TOPIC)?;

    let space = rustix::fs::statvfs(&disk)?;
    let surplus = (space.f_bavail * space.f_frsize).checked_sub(FREE_BYTES).context("the disk is too small")?;
    File::create(disk.join("filler"))?.write_all(&vec![1; surplus.try_into()?])?;
    corrupt(site, &[1], TOPIC, &large)?;
    site.expect_condition(1, "awaits-space", "")?;
    site.write("busy")?;
    site.settle()?;
    ensure!(!site.cluster.node(1).log().contains("No space left"), "the disk was filled");
    fs::remove_file(disk.join("filler"))?;
    site.expect_condition(1, "repaired", "")
}

/// The same batch is corrupt on all replicas. Its offset is still reported after every node has restarted.
pub(super) fn lost_batch(site: &mut Site) -> Result<()> {
    site.create(TOPIC, ALL, &[])?;
    let records = site.write(TOPIC)?;
    site.write(TOPIC)?;
    let lost = corrupt(site, ALL, TOPIC, &records)?;
    site.allow_loss(&Records::from([lost]));
    let offsets = &format!("offsets {} ", STEP + 2);
    ALL.iter().try_for_each(|id| site.expect_condition(*id, "lost", offsets))?;
    ALL.iter().try_for_each(|id| site.restart(*id))?;
    ALL.iter().try_for_each(|id| site.expect_condition(*id, "lost", offsets))?;
    let doctor = site.try_run("doctor")?;
    ensure!(!site.is_milena() || (doctor.code == 1 && doctor.out.contains(offsets)), "{doctor:?}");
    site.write(TOPIC).map(drop)
}

/// Flips a bit in the third of these records, and returns its key.
pub(super) fn corrupt(site: &Site, brokers: &[i32], topic: &str, records: &Records) -> Result<String> {
    let key = records.iter().nth(2).context("too few records")?;
    logs::settled(&site.cluster, topic)?;
    brokers
        .iter()
        .try_for_each(|&broker| logs::flip_bit(&site.cluster, Replica { broker, topic, partition: 0 }, key))?;
    Ok(key.clone())
}
