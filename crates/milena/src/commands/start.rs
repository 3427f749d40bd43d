//! `milena start`.

mod anonymous;
mod auto_format;
mod console;
mod ephemeral;
mod founding;
mod http;
mod http_audit;
mod local;
mod logging;
mod member;
mod memory;
mod own_client;
mod paths;
mod peer_tls;
mod process;
mod rejoin;
mod rest;
mod routes;
mod secure;
mod strimzi;
mod systemd;

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use milena::local_cluster::start_node;
use milena::local_cluster::{node_count, stored_cluster_id};
use milena::services::{REGISTRY, bind, set_registry};
use milena_broker::BrokerError;
use milena_cli::failure::usage;
use milena_cli::output::{escape, warn};
use milena_cli::settings;
use milena_cli::signal::{Signal, Signals};
use milena_config::{BrokerConfig, Settings};
use milena_node::{Monitor, Node, NodeError, check_supported};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::certificates::{NODE_FILE, keep_renewed};
use http::{DefaultListeners, HttpServers};
use member::Controllers;
use peer_tls::PeerTls;
use rejoin::Rejoin;
pub(crate) use secure::{DEFAULT_DIR as DEFAULT_SECURE_DIR, secure_config};

const INTERRUPTED: &str = "milena: stopped before it was ready";
const STOPPED: &str = "milena: stopped in order; the next start has nothing to recover";

/// Arguments of `milena start`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    settings: settings::Arguments,
    /// Runs a local cluster in this process, by default in ./milena-cluster. Each node takes two ports, from that of --listen up.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// Runs one node of a cluster, with its controller on the port after that of --listen. Topics get three replicas.
    #[arg(long, value_name = "ID", conflicts_with_all = ["nodes", "config", "file"])]
    node_id: Option<i32>,
    /// Joins the cluster of these controllers, separated by commas. All nodes can take the same list: if they are all new, they create the cluster.
    #[arg(long, value_name = "HOST:PORT", requires = "node_id", conflicts_with_all = ["nodes", "config", "file"])]
    join: Option<String>,
    /// With --config: formats empty directories for the cluster of controller.quorum.bootstrap.servers. If those controllers are all new, they create the cluster.
    #[arg(long, requires = "config", conflicts_with_all = ["nodes", "node_id", "secure"])]
    auto_format: bool,
    /// The nodes that must also be new before --auto-format creates a cluster, separated by commas: each by its controller listener, or else its inter-broker listener.
    #[arg(long, value_name = "HOST:PORT", requires = "auto_format", value_delimiter = ',')]
    peers: Vec<String>,
    /// Sets up TLS, the user `admin` and ACLs, with a third port for each node. The first start writes certificates and settings to --data-dir, by default ./milena-secure, or ./milena-secure-cluster with --nodes.
    #[arg(long, conflicts_with_all = ["config", "file"])]
    secure: bool,
    #[command(flatten)]
    secret: secure::SecretArguments,
    /// Turns tiered storage on, with this store: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///PATH. A topic uses it with remote.storage.enable=true.
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    remote_storage: Option<String>,
    /// Does not serve the schema registry, and leaves port 8081 to another one.
    #[arg(long)]
    no_registry: bool,
    /// Produces and reads records over HTTP, at 127.0.0.1:8082 or, with --secure, with TLS on the node's host. milena.rest.listener sets another address.
    #[arg(long)]
    rest: bool,
    /// For tests: takes free ports and a temporary directory, prints the addresses as one line of JSON, and ends with its parent. The log goes to standard error.
    #[arg(long, conflicts_with_all = ["node_id", "secure"])]
    ephemeral: bool,
    /// The same as `--config`, in the form of kafka-server-start.
    #[arg(hide = true)]
    file: Option<PathBuf>,
}

/// Runs a node or a local cluster until a signal stops it.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    memory::restart_with_tight_allocator(arguments);

    let mut sources = arguments.settings.clone();
    sources.overrides.extend(arguments.remote_storage.iter().map(|url| format!("milena.remote.storage.url={url}")));
    sources.overrides.extend(arguments.no_registry.then(|| format!("{REGISTRY}=")));
    if let Some(file) = &arguments.file
        && (sources.config.replace(file.clone()).is_some() || !file.exists())
    {
        let line = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
        let file = milena_config::secrets::redact_argument(&file.to_string_lossy(), &line);
        return Err(usage!("`{file}`: give one existing file, as in `milena start --config {file}`"));
    }
    let started = Instant::now();
    // The interleaved logs of several nodes would bury the addresses, and any log a test's output.
    let is_quiet = arguments.nodes.is_some() || arguments.ephemeral;
    logging::init(std::env::var("MILENA_LOG").ok().as_deref().or(is_quiet.then_some("warn")))?;
    let _temporary_dir = if arguments.ephemeral {
        logging::use_stderr();
        ephemeral::prepare(&mut sources, arguments.nodes.is_some())?
    } else {
        None
    };
    raise_open_files_limit();
    if let Some(nodes) = arguments.nodes {
        return local::run(nodes, arguments, sources, started);
    }
    if arguments.secure {
        secure::prepare(arguments, &mut sources)?;
    }
    let mut signals = None;
    while run_node(arguments, sources.clone(), &mut signals, started)? == Stopped::ToRejoin {}
    Ok(ExitCode::SUCCESS)
}

/// Why a node has stopped.
#[derive(PartialEq, Eq)]
enum Stopped {
    BySignal,
    ToRejoin,
}

/// Runs one node. The `signals` are installed once `--join` has formatted it, and outlive it so that none is missed.
fn run_node(
    arguments: &Arguments,
    sources: settings::Arguments,
    signals: &mut Option<Signals>,
    started: Instant,
) -> Result<Stopped> {
    let may_format = sources.config.is_none();
    let (mut settings, mut config, defaults) = configure(arguments, sources)?;
    if arguments.secure {
        secure::check(&config)?;
    }
    // A rejoin runs this function again. The directory of `--secure` can also be started with `--config`.
    let key_store = settings.get("ssl.keystore.location").map(|it| Path::new(&it.value));
    if signals.is_none()
        && let Some(dir) = key_store.filter(|path| path.ends_with(NODE_FILE)).and_then(Path::parent)
    {
        keep_renewed(&Path::new(".").join(dir))?;
    }
    if arguments.auto_format {
        crate::host::check_new_node(&config)?;
    }
    let monitor = Monitor::new(&config);
    paths::check(arguments, &[(&config, &monitor)]);
    let mut http = HttpServers::start(&[(&config, &monitor)], &defaults)?;
    set_registry(&mut settings, &mut config, http.registry_setting())?;
    let join = |list| {
        let controllers =
            Controllers::new(list, arguments.secure.then(|| PeerTls::of(&config, "CONTROLLER")).transpose()?);
        let joined = member::prepare_to_join(&config, &controllers).with_context(|| format!("--join {list}"))?;
        anyhow::Ok((joined, controllers))
    };
    let joined = arguments.join.as_deref().map(join).transpose()?;
    let signals = match signals {
        Some(signals) => signals,
        None => signals.insert(listen_for_signals()?),
    };
    if arguments.auto_format && !auto_format::run(&config, &arguments.peers, signals).context("--auto-format")? {
        print_line(format_args!("{INTERRUPTED}"));
        return Ok(Stopped::BySignal);
    }
    let data_dirs = config.log_dirs().join(", ");
    let node = signals.block_on(async |signal| {
        let interrupt = async { report_signal(signal.await) };
        start_node(config.clone(), &monitor, may_format, Box::pin(interrupt)).await
    });
    let mut node = match node {
        Err(NodeError::Broker(BrokerError::Interrupted)) => {
            print_line(format_args!("{INTERRUPTED}"));
            return Ok(Stopped::BySignal);
        }
        node => node?,
    };
    if let Some(Err(error)) = joined.map(|(joined, controllers)| joined.check(&config, &controllers)) {
        node.stop_blocking()?;
        return Err(error);
    }
    if arguments.node_id.is_some()
        && !node.report().formatted.is_empty()
        && let Some(id) = stored_cluster_id(&config)
    {
        member::report_created(&id, false);
    }
    report_start(&node, &mut http, &data_dirs, started);
    if arguments.ephemeral
        && let Err(error) = ephemeral::announce(ephemeral::client_address(&node, &config).as_slice(), &http, &data_dirs)
    {
        node.stop_blocking()?;
        return Err(error);
    }
    // A failed broker skips the clean shutdown, so that the next start runs recovery.
    let failed = node.failed();
    let rejoin = signals.block_on(async |signal| {
        tokio::select! {
            rejoin = serve(&mut node, arguments.node_id.is_some(), signal) => Ok(rejoin),
            fatal = failed => Err(fatal),
        }
    })?;
    if rejoin.is_none() {
        http.drain();
    }
    node.stop_blocking()?;
    if let Some(rejoin) = rejoin {
        rejoin.write(&config)?;
        return Ok(Stopped::ToRejoin);
    }
    print_line(format_args!("{STOPPED}"));
    Ok(Stopped::BySignal)
}

/// Waits for a signal, or until a node that `may_rejoin` has found the leader of its former cluster.
async fn serve(node: &mut Node, may_rejoin: bool, signal: impl Future<Output = Signal>) -> Option<Rejoin> {
    let former = node.former_cluster();
    let mut stop = std::pin::pin!(async { report_signal(signal.await) });
    let cluster_id = tokio::select! {
        () = &mut stop => return None,
        id = former.id(), if may_rejoin => id.to_owned(),
    };
    print_line(format_args!(
        "milena: this node is a voter of cluster {}; it gives up its new cluster, and rejoins once that one has a leader",
        escape(&cluster_id)
    ));
    node.stop_broker().await;
    tokio::select! {
        () = stop => None,
        leader = former.leader() => Some(Rejoin { leader: leader.to_string(), cluster_id }),
    }
}

/// Loads and checks the configuration of one node.
fn configure(
    arguments: &Arguments,
    sources: settings::Arguments,
) -> Result<(Settings, BrokerConfig, DefaultListeners)> {
    let mut settings = match arguments.node_id {
        Some(id) => member_settings(id, arguments.join.as_deref(), sources)?,
        None => sources.settings()?,
    };
    let secure_host = arguments.secure.then(|| secure::client_host(&settings));
    let defaults = DefaultListeners::apply(secure_host.as_deref(), &mut settings);
    rest::apply_flag(arguments, secure_host.as_deref(), &mut settings)?;
    memory::apply_limit(arguments, &mut settings);
    let config = settings::validate(&settings)?;
    check_supported(&config)?;
    memory::report(&config);
    settings.without_effect().into_iter().for_each(|warning| warn(&warning.message));
    // The file of `--secure` has the factors of its first start.
    if arguments.node_id.is_none() && !arguments.secure {
        for setting in settings::unreachable_replicas(&config) {
            warn(&format!("{setting}; set it to 1, unless the cluster has more brokers"));
        }
    }
    let dir = config.metadata_log_dir();
    if let Some(count) = node_count(Path::new(dir)) {
        bail!("{dir} holds a local cluster: use --nodes {count}, or another --data-dir");
    }
    Ok((settings, config, defaults))
}

/// The settings of `--node-id`. A node that returns to its former cluster is formatted for it, and joins it.
fn member_settings(id: i32, join: Option<&str>, sources: settings::Arguments) -> Result<Settings> {
    let settings = member::settings(id, join, sources.clone())?;
    // The caller reports invalid settings.
    let Ok(config) = BrokerConfig::load(&settings) else { return Ok(settings) };
    let Some(rejoin) = Rejoin::read(&config)? else { return Ok(settings) };
    rejoin.prepare(&config)?;
    let controllers = Vec::from_iter(
        join.into_iter().flat_map(|list| list.split(',')).filter(|it| *it != rejoin.leader).chain([&*rejoin.leader]),
    );
    member::settings(id, Some(&controllers.join(",")), sources)
}

/// Parses `--listen` for the modes that derive other addresses from it.
fn host_and_port(listen: Option<&str>) -> Result<(&str, u16)> {
    let listen = listen.unwrap_or("localhost:9092");
    let parts = listen.rsplit_once(':').filter(|(host, _)| !host.contains(['/', ',']));
    let parsed = parts.and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parsed.ok_or_else(|| usage!("--listen {listen}: expected one HOST:PORT, such as localhost:9092"))
}

fn listen_for_signals() -> Result<Signals> {
    Signals::listen(&[Signal::Interrupt, Signal::Terminate, Signal::HangUp]).context("listening for signals")
}

fn report_signal(signal: Signal) {
    systemd::notify("STOPPING=1");
    print_line(format_args!("milena: {} received, stopping", signal.name()));
}

/// Raises the soft limit on open files to the hard limit, as the JVM does. Every partition and connection needs a
/// descriptor.
fn raise_open_files_limit() {
    /// macOS reports no hard limit, and rejects a soft limit above its OPEN_MAX.
    const OPEN_MAX: u64 = 10_240;
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.unwrap_or(OPEN_MAX);
    if limit.current.is_some_and(|current| current < target) {
        let all = Rlimit { current: Some(target), ..limit };
        if let Err(error) = setrlimit(Resource::Nofile, all) {
            print_line(format_args!("milena: the limit of open files can't be raised: {error}"));
        }
    }
}

/// Logs the recovery summary, the listeners and readiness.
fn report_start(node: &Node, http: &mut HttpServers, data_dirs: &str, started: Instant) {
    let report = node.report();
    if let Some(line) = report.formatted.last() {
        print_line(format_args!("milena: {line}"));
    }
    let found = report.found;
    if found.has_earlier_logs {
        // A newly added directory has no marker either, so only those with logs count.
        let how = if found.has_unclean_logs { "not stopped in order" } else { "stopped in order" };
        print_line(format_args!(
            "milena: {} partitions, {how} last time; {} checked, {} bytes cut",
            found.partitions, found.recovered, found.bytes_truncated
        ));
    }
    for (name, address) in node.addresses() {
        print_line(format_args!("milena: {name} listens on {address}"));
    }
    http.announce(&[node]);
    systemd::notify("READY=1");
    print_line(format_args!("milena: ready after {} ms, data in {data_dirs}", started.elapsed().as_millis()));
    // Tools and test containers wait for these Kafka log lines.
    let id = node.node_id();
    print_line(format_args!(
        "[BrokerLifecycleManager id={id}] The broker has been unfenced. Transitioning from RECOVERY to RUNNING."
    ));
    print_line(format_args!("[KafkaRaftServer nodeId={}] Kafka Server started", id));
}

/// Writes a line to standard output. A closed pipe or a full disk does not stop the broker.
fn print_line(line: fmt::Arguments<'_>) {
    let _ = logging::print(&line.to_string());
}
