//! `milena start --nodes N`: a cluster in this process.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;
use milena::local_cluster::{Layout, LocalCluster, set_defaults};
use milena_cli::output::warn;
use milena_cli::settings;

use super::http::{DefaultListeners, HttpServers};
use super::{
    Arguments, INTERRUPTED, STOPPED, ephemeral, host_and_port, listen_for_signals, memory, paths, print_line,
    report_signal, rest, secure, systemd,
};

/// Not the directory of a single node, so that both can be tried from one place.
const DEFAULT_DIR: &str = "./milena-cluster";
const DEFAULT_SECURE_DIR: &str = "./milena-secure-cluster";

/// Runs the cluster until a signal stops it.
pub(super) fn run(
    nodes: u16,
    arguments: &Arguments,
    mut sources: settings::Arguments,
    started: Instant,
) -> Result<ExitCode> {
    let is_secure = arguments.secure;
    let (listen, dir) = (sources.listen.take(), sources.data_dir.take());
    let (host, port) = host_and_port(listen.as_deref())?;
    let dir = Path::new(dir.as_deref().unwrap_or(if is_secure { DEFAULT_SECURE_DIR } else { DEFAULT_DIR }));
    let mut shared = if is_secure { secure::cluster_settings(dir, sources)? } else { sources.settings()? };
    shared.warnings().into_iter().for_each(|it| warn(&it.message));
    // After a restart of all nodes, the first one back leads most partitions until this check.
    set_defaults(&mut shared, "--nodes", [("leader.imbalance.check.interval.seconds", "10".to_owned())]);
    let defaults = DefaultListeners::apply(is_secure.then_some(host), &mut shared);
    rest::apply_flag(arguments, is_secure.then_some(host), &mut shared)?;
    memory::apply_limit(arguments, &mut shared);
    let mut signals = listen_for_signals()?;
    let layout = Layout { nodes, dir, host, port, is_secure };
    let mut cluster = match is_secure {
        true => secure::prepare_cluster(&layout, &shared)?,
        false => LocalCluster::prepare(&layout, &shared, &BTreeMap::new())?,
    };
    cluster.without_effect().into_iter().for_each(|it| warn(&it.message));
    memory::report(cluster.monitors()[0].0);
    paths::check(arguments, &cluster.monitors());
    let mut http = HttpServers::start(&cluster.monitors(), &defaults)?;
    cluster.set_registry(http.registry_setting())?;
    let ready = signals.block_on(async |signal| cluster.start(async { report_signal(signal.await) }).await);
    if !matches!(ready, Ok(true)) {
        signals.block_on(async |_| cluster.kill().await);
        ready?;
        print_line(format_args!("{INTERRUPTED}"));
        return Ok(ExitCode::SUCCESS);
    }
    let addresses = cluster.addresses();
    for (id, address) in (1..).zip(addresses) {
        print_line(format_args!("milena: node {id} listens on {address}"));
    }
    http.announce(&Vec::from_iter(cluster.nodes()));
    systemd::notify("READY=1");
    print_line(format_args!("milena: ready after {} ms, data in {}", started.elapsed().as_millis(), dir.display()));
    print_line(format_args!("milena: bootstrap servers: {}", addresses.join(",")));
    let option = if is_secure { secure::admin_option(dir) } else { format!("-b {}", addresses[0]) };
    print_line(format_args!("milena: try `milena cluster health {option}`"));
    if arguments.ephemeral
        && let Err(error) = ephemeral::announce(addresses, &http, &dir.to_string_lossy())
    {
        signals.block_on(async |_| cluster.stop().await)?;
        return Err(error);
    }
    report_signal(signals.wait_unless(cluster.failed())?);
    http.drain();
    signals.block_on(async |_| cluster.stop().await)?;
    print_line(format_args!("{STOPPED}"));
    Ok(ExitCode::SUCCESS)
}
