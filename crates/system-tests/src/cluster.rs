//! `cargo xtask cluster`: runs a cluster of Kafka and Milena nodes, either to operate it by hand or to run test
//! scenarios on it.

mod console;
pub(crate) mod logs;
mod network;
mod quorum;
pub(crate) mod recovery;
mod requests;
mod runs;
mod scenarios;
pub mod secured;
mod watchdog;
pub(crate) mod workload;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::ValueEnum;
use milena_testkit::cluster::{CONTROLLER_ID, Cluster, Quorum};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool;

use network::Network;
pub(crate) use runs::tests;
use scenarios::Plan;
pub use workload::Programs;

/// Options of `cargo xtask cluster`.
#[derive(clap::Args)]
pub struct Args {
    /// The implementation of each broker. The ids count from 1. Without a value, there is no broker
    #[arg(long, value_delimiter = ',', num_args = 0..=1, default_value = "kafka,milena,milena")]
    brokers: Vec<Implementation>,
    /// The implementation of each controller-only node. The ids count from 100
    #[arg(long, value_delimiter = ',', default_value = "kafka")]
    controllers: Vec<Implementation>,
    /// Give the brokers the controller role, instead of starting controller-only nodes
    #[arg(long, conflicts_with = "controllers")]
    combined: bool,
    /// Format a dynamic quorum instead of a static one
    #[arg(long)]
    dynamic: bool,
    /// Run each node in its own network namespace, for `partitions` and some accidents and machines. Needs root and iproute2
    #[arg(long, requires = "test")]
    namespaces: bool,
    /// Use Apache Kafka 3.9 for the Kafka nodes
    #[arg(long)]
    oldest_kafka: bool,
    /// An earlier build of Milena, for the nodes named `previous`. Scenarios change nodes to it instead of Kafka
    #[arg(long, value_name = "BINARY", required_if_eq_any = [("brokers", "previous"), ("controllers", "previous")])]
    previous: Option<PathBuf>,
    /// Run these comma-separated scenarios, or all that fit the cluster, and exit. `accidents` names the recovery scenarios,
    /// and `machines` those with silent and limping nodes
    #[arg(long, value_name = "SCENARIOS", value_delimiter = ',', num_args = 0..=1, conflicts_with_all = ["dir", "overrides"])]
    test: Option<Vec<String>>,
    /// Add random faults to the scenario `faults`
    #[arg(long, requires = "test")]
    full: bool,
    /// Keep the nodes' files in this folder instead of temporary ones
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Settings of all nodes
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Implementation {
    Kafka,
    Milena,
    Previous,
}

/// The nodes of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout<'a> {
    pub(crate) quorum: Quorum,
    /// The controller-only nodes. Without any, the brokers are combined nodes.
    pub(crate) controllers: &'a [Implementation],
    pub(crate) brokers: &'a [Implementation],
}

impl Layout<'_> {
    /// The id and the implementation of each node.
    fn nodes(&self) -> impl Iterator<Item = (i32, Implementation)> {
        (1..).zip(self.brokers.iter().copied()).chain((CONTROLLER_ID..).zip(self.controllers.iter().copied()))
    }

    fn is_all_milena(&self) -> bool {
        self.nodes().all(|(_, implementation)| matches!(implementation, Implementation::Milena))
    }

    /// Starts the cluster. `configure` gets the id and the options of each node.
    fn start(&self, kinds: &Implementations, configure: impl Fn(i32, Options) -> Result<Options>) -> Result<Cluster> {
        let nodes = self.nodes().map(|(id, implementation)| configure(id, Options::new(kinds.kind(implementation))));
        let mut brokers = nodes.collect::<Result<Vec<_>>>()?;
        let controllers = brokers.split_off(self.brokers.len());
        Cluster::with_quorum(self.quorum, controllers, brokers)
    }
}

/// The programs that a node can run.
pub struct Implementations {
    kafka: Kind,
    milena: Kind,
    /// An earlier build of Milena.
    previous: Option<Kind>,
    /// Whether Kafka has [`oracle::OLDEST_VERSION`].
    is_oldest: bool,
}

impl Implementations {
    /// Fails without Kafka's jars.
    pub fn new(binary: PathBuf, is_oldest: bool) -> Result<Self> {
        let libs = if is_oldest { Tool::Kafka3.find()? } else { oracle::jars()? };
        Ok(Self { kafka: Kind::Kafka(libs), milena: Kind::Milena(binary), previous: None, is_oldest })
    }

    /// The implementation that scenarios exchange with the binary under test.
    fn other(&self) -> &Kind {
        self.previous.as_ref().unwrap_or(&self.kafka)
    }

    pub(crate) fn kind(&self, implementation: Implementation) -> Kind {
        match implementation {
            Implementation::Kafka => self.kafka.clone(),
            Implementation::Milena => self.milena.clone(),
            Implementation::Previous => self.previous.as_ref().unwrap_or(&self.milena).clone(),
        }
    }
}

/// Runs the scenarios, or else commands from standard input until it ends.
pub fn run(args: &Args, binary: PathBuf) -> Result<()> {
    let previous = args.previous.as_deref().map(std::path::absolute).transpose()?.map(Kind::Milena);
    let kinds = Implementations { previous, ..Implementations::new(binary, args.oldest_kafka)? };
    let layout = Layout {
        quorum: if args.dynamic { Quorum::Dynamic } else { Quorum::Static },
        controllers: if args.combined { &[] } else { &args.controllers },
        brokers: &args.brokers,
    };
    let Some(only) = &args.test else {
        return console::run(&mut layout.start(&kinds, |id, options| configure(args, id, options))?, &kinds);
    };
    let only = &only.iter().map(String::as_str).collect::<Vec<_>>();
    let network = args.namespaces.then(|| Network::create(&layout)).transpose()?;
    let has_only_accidents = !only.is_empty() && only.iter().all(|name| scenarios::is_accident(name));
    let programs = (!layout.brokers.is_empty() && !has_only_accidents).then(Programs::build).transpose()?;
    scenarios::run(&Plan {
        kinds: &kinds,
        layout,
        network: network.as_ref(),
        programs: programs.as_ref(),
        only,
        has_random_faults: args.full,
    })
}

fn configure(args: &Args, id: i32, mut options: Options) -> Result<Options> {
    if let Some(dir) = &args.dir {
        options = options.dir(&std::path::absolute(dir.join(format!("node-{id}")))?);
    }
    args.overrides.iter().try_fold(options, |options, setting| {
        let (key, value) = setting.split_once('=').with_context(|| format!("{setting} is not KEY=VALUE"))?;
        Ok(options.set(key, value))
    })
}
