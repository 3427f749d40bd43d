//! `cargo xtask bench memory`: Milena's memory use per connection, partition, session, group member and byte in flight. Each
//! figure is the difference between two loads that differ only in that count, each on a freshly started server.

use std::path::Path;

use anyhow::{Context, Result};
use milena_testkit::server::{Kind, Options};

use super::{build, figures, load};

/// A resource whose memory cost is measured.
struct Resource {
    name: &'static str,
    /// The low and the high count.
    counts: [u64; 2],
    /// kbench's arguments for a count.
    load: fn(u64) -> String,
}

const RESOURCES: &[Resource] = &[
    Resource {
        name: "a silent connection",
        counts: [100, 5000],
        load: |count| format!("mix --connections 1 --records 1 --record-bytes 100 --rate 200 --silent {count}"),
    },
    Resource {
        name: "a consumer that waits in a fetch session of 10 partitions",
        counts: [100, 1000],
        load: |count| {
            format!("mix --connections 1 --records 1 --record-bytes 100 --rate 200 --idle {count} --idle-partitions 10")
        },
    },
    Resource {
        name: "a partition",
        counts: [100, 9900],
        load: |count| {
            format!(
                "produce --partitions {count} --active 100 --connections 4 --spread 25 --record-bytes 100 --records 1 --warmup 12"
            )
        },
    },
    Resource {
        name: "a group member with its connection",
        counts: [500, 5000],
        load: |count| format!("groups --groups {} --heartbeat-ms 1000 --warmup 12", count / 10),
    },
    Resource {
        name: "a KiB of records in flight",
        counts: [4 * 4 * 900, 4 * 64 * 900],
        load: |count| {
            format!("produce --connections {} --depth 4 --record-bytes 102400 --records 9 --warmup 2", count / 900 / 4)
        },
    },
];

/// Builds, measures everything and prints the table.
pub(super) fn run() -> Result<()> {
    let kbench = build("release", "kbench")?;
    let milena = build("release", "milena")?;
    println!("| what | few | MiB | many | MiB | bytes each |\n|---|--:|--:|--:|--:|--:|");
    for resource in RESOURCES {
        let [few, many] = resource.counts;
        let with_few = resident(resource, few, &kbench, &milena)?;
        let with_many = resident(resource, many, &kbench, &milena)?;
        let each = (with_many - with_few) * 1_048_576.0 / (many - few) as f64;
        println!("| {} | {few} | {with_few:.1} | {many} | {with_many:.1} | {each:.0} |", resource.name);
    }
    Ok(())
}

/// Peak resident memory, in MiB, of a fresh server under this load.
fn resident(resource: &Resource, count: u64, kbench: &Path, milena: &Path) -> Result<f64> {
    let options = Options::new(Kind::Milena(milena.to_owned())).production(0, &[]);
    let server = options.start()?;
    let arguments = (resource.load)(count);
    let run = figures(load(kbench, &arguments, &server)?).with_context(|| arguments.clone())?;
    run["peak_rss_mib"].as_f64().with_context(|| format!("kbench {arguments} printed no result: {run}"))
}
