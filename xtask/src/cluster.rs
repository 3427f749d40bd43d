//! `cargo xtask cluster`: runs a Kafka controller with Kafka and Milena brokers on loopback, either to operate it by
//! hand or to run test scenarios on it.

mod checker;
mod console;
mod history;
mod logs;
mod requests;
pub(crate) mod scenarios;
mod workload;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use milena_testkit::cluster::Cluster;
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};

use crate::test::Level;
use scenarios::Plan;
pub(crate) use workload::Programs;

/// Options of `cargo xtask cluster`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The implementation of each broker. The ids count from 1
    #[arg(long, value_delimiter = ',', default_value = "kafka,milena,milena")]
    brokers: Vec<Implementation>,
    /// The binary of Milena, instead of building it
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Use Apache Kafka 3.9 for the controller and the Kafka brokers
    #[arg(long)]
    oldest_kafka: bool,
    /// Run these comma-separated scenarios, or all of them, and exit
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
}

/// The programs that a broker can run.
pub(crate) struct Implementations {
    kafka: Kind,
    milena: Kind,
    /// Whether Kafka has [`oracle::OLDEST_VERSION`].
    is_oldest: bool,
}

impl Implementations {
    /// Fetches Kafka's jars if necessary.
    pub(crate) fn new(binary: PathBuf, is_oldest: bool) -> Result<Self> {
        let libs = if is_oldest { oracle::ensure_oldest_jars()? } else { oracle::ensure_jars()? };
        Ok(Self { kafka: Kind::Kafka(libs), milena: Kind::Milena(binary), is_oldest })
    }

    pub(crate) fn kind(&self, implementation: Implementation) -> Kind {
        match implementation {
            Implementation::Kafka => self.kafka.clone(),
            Implementation::Milena => self.milena.clone(),
        }
    }
}

/// Runs the scenarios, or else commands from standard input until it ends.
pub(crate) fn run(args: &Args) -> Result<()> {
    let binary = args.binary.clone().map_or_else(|| crate::bench::build("release", "milena"), Ok)?;
    let kinds = Implementations::new(std::path::absolute(binary)?, args.oldest_kafka)?;
    let brokers: Vec<_> = args.brokers.iter().map(|broker| kinds.kind(*broker)).collect();
    let Some(only) = &args.test else { return console::run(&mut start(args, &kinds, brokers)?, &kinds) };
    let programs = Programs::install(oracle::ensure_jars()?)?;
    programs.build()?;
    let level = if args.full { Level::Full } else { Level::Quick };
    let summary = scenarios::run(&Plan { kinds: &kinds, brokers: &brokers, programs: &programs, only, level })?;
    ensure!(summary.failures.is_empty(), "{}", summary.failures.join("\n"));
    println!("{} passed", summary.passed);
    Ok(())
}

fn start(args: &Args, kinds: &Implementations, brokers: Vec<Kind>) -> Result<Cluster> {
    let options = |kind: Kind, name: &str| {
        let mut options = Options::new(kind);
        if let Some(dir) = &args.dir {
            options = options.dir(&std::path::absolute(dir.join(name))?);
        }
        args.overrides.iter().try_fold(options, |options, setting| {
            let (key, value) = setting.split_once('=').with_context(|| format!("{setting} is not KEY=VALUE"))?;
            anyhow::Ok(options.set(key, value))
        })
    };
    let brokers = (1..).zip(brokers).map(|(id, kind)| options(kind, &format!("broker-{id}")));
    Cluster::start(options(kinds.kafka.clone(), "controller")?, brokers.collect::<Result<_>>()?)
}
