//! Operates a cluster by hand, with one command per line of standard input.

use anyhow::{Error, Result, bail};
use clap::ValueEnum;
use milena_testkit::cluster::Cluster;

use super::{Implementation, Implementations, quorum};

const USAGE: &str =
    "commands: stop ID, kill ID, pause ID, resume ID, start ID [kafka|milena], elect ID; end of input stops all";

/// Runs commands until standard input ends.
pub(super) fn run(cluster: &mut Cluster, kinds: &Implementations) -> Result<()> {
    print_nodes(cluster);
    println!("bootstrap.servers={}", cluster.bootstrap());
    println!("bootstrap.controllers={}\n{USAGE}", cluster.bootstrap_controllers());
    for line in std::io::stdin().lines() {
        match execute(cluster, kinds, &line?) {
            Ok(()) => print_nodes(cluster),
            Err(error) => println!("error: {error:#}"),
        }
    }
    Ok(())
}

fn execute(cluster: &mut Cluster, kinds: &Implementations, line: &str) -> Result<()> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [command, id, rest @ ..] = &words[..] else { bail!(USAGE) };
    let Some(id) = cluster.node_ids().into_iter().find(|known| known.to_string() == *id) else { bail!("no node {id}") };
    let node = cluster.node_mut(id);
    match (*command, rest) {
        ("stop", []) => node.stop().map(drop),
        ("kill", []) => node.kill().map(drop),
        ("pause", []) => node.pause(),
        ("resume", []) => node.resume(),
        ("elect", []) => quorum::elect(cluster, id).map(drop),
        ("start", _) if node.pid().is_some() => bail!("stop node {id} first"),
        ("start", []) => node.launch(),
        ("start", [name]) => {
            node.set_kind(kinds.kind(Implementation::from_str(name, false).map_err(Error::msg)?));
            node.launch()
        }
        _ => bail!(USAGE),
    }
}

fn print_nodes(cluster: &Cluster) {
    for id in cluster.node_ids() {
        let node = cluster.node(id);
        let state = node.pid().map_or("stopped".to_owned(), |pid| format!("pid {pid}"));
        println!("{id:>3} {:<6} {} {} {state}", node.kind().name(), node.addr(), node.dir().display());
    }
}
