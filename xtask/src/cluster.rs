//! `cargo xtask cluster`: runs a Kafka controller with Kafka and Milena brokers on loopback.

mod console;

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use milena_testkit::cluster::Cluster;
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};

/// Options of `cargo xtask cluster`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The implementation of each broker, `kafka` or `milena`. The ids count from 1
    #[arg(long, value_delimiter = ',', default_value = "kafka,milena,milena")]
    brokers: Vec<String>,
    /// The binary of Milena, instead of building it
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Use Apache Kafka 3.9 for the controller and the Kafka brokers
    #[arg(long)]
    oldest_kafka: bool,
    /// Keep the nodes' files in this folder instead of temporary ones
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Settings of all nodes
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

/// The two implementations that a broker can be.
#[derive(Clone)]
pub(crate) struct Implementations {
    pub(crate) kafka: Kind,
    pub(crate) milena: Kind,
}

impl Implementations {
    fn named(&self, name: &str) -> Result<Kind> {
        match name {
            "kafka" => Ok(self.kafka.clone()),
            "milena" => Ok(self.milena.clone()),
            _ => bail!("no server named {name}: milena and kafka exist"),
        }
    }
}

/// Starts a cluster and runs commands from standard input until it ends.
pub(crate) fn run(args: &Args) -> Result<()> {
    let libs = if args.oldest_kafka { oracle::ensure_oldest_jars()? } else { oracle::ensure_jars()? };
    let binary = args.binary.clone().map_or_else(|| crate::bench::build("release", "milena"), Ok)?;
    let kinds = Implementations { kafka: Kind::Kafka(libs), milena: Kind::Milena(std::path::absolute(binary)?) };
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
    let brokers = (1..).zip(&args.brokers).map(|(id, name)| options(kinds.named(name)?, &format!("broker-{id}")));
    let mut cluster = Cluster::start(options(kinds.kafka.clone(), "controller")?, brokers.collect::<Result<_>>()?)?;
    console::run(&mut cluster, &kinds)
}
