//! How long a cluster takes to create partitions.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::admin::Admin;
use crate::cli::Target;
use crate::report::{self, Meter};

/// A controller rejects a request that needs more than 10,000 records, so the partitions are split into topics.
const TOPIC_PARTITIONS: u32 = 1000;

/// Creates topics with this many partitions in total, and measures until each partition's leader serves a Fetch.
pub(crate) fn create(target: &Target, partitions: u32) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let fetch_version = admin.versions(false)?.fetch;
    let topic = |first| (format!("kbench-{}-{first}", std::process::id()), TOPIC_PARTITIONS.min(partitions - first));
    let topics: Vec<_> = (0..partitions).step_by(TOPIC_PARTITIONS as usize).map(topic).collect();
    let meter = Meter::start(&target.pid)?;
    let started = Instant::now();
    for (name, count) in &topics {
        ensure!(admin.request_topic(name, *count, target.replicas, &[])?, "topic {name} already exists");
    }
    let accepted_s = started.elapsed().as_secs_f64();
    for (name, count) in &topics {
        let topic = admin.find_topic(name, Some(*count))?;
        admin.wait_for_leader(fetch_version, &topic)?;
    }
    let served_s = started.elapsed().as_secs_f64();
    let mut report = report::usage(target, 0, &meter.stop()?);
    report["partitions"] = json!(partitions);
    report["accepted_s"] = json!(accepted_s);
    report["served_s"] = json!(served_s);
    Ok(report)
}
