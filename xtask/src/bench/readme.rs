//! `cargo xtask bench --readme`: repeats the figures of the README, and draws their chart.

use anyhow::Result;

use super::{Args, CLUSTER_RUNS, RUNS, chart, measure};

const CLUSTER_CELLS: &str = "failover-kill,failover-kill-controller,java-single,java-default,java-batched";
const ONE_NODE_CELLS: &str = "1k-none,small-c1-d5,replay";
const CHART: &str = "target/performance.svg";

pub(super) fn run(mut args: Args) -> Result<()> {
    "milena,kafka".clone_into(&mut args.servers);
    args.syncs = Some(false);
    for (is_cluster, cells, out) in [(true, CLUSTER_CELLS, CLUSTER_RUNS), (false, ONE_NODE_CELLS, RUNS)] {
        args.cluster = is_cluster;
        args.cells = Some(cells.to_owned());
        args.out = out.into();
        measure(&args)?;
    }

    std::fs::write(CHART, chart::of(&[RUNS.into(), CLUSTER_RUNS.into()])?)?;
    println!("The chart is in {CHART}.");
    Ok(())
}
