//! `milena storage`: kafka-storage with the same commands and flags, and `recover-quorum`.

mod recover_quorum;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Error, Result};
use milena_cli::output::{print, warn};
use milena_cli::settings;
use milena_config::BrokerConfig;
use milena_format::{FormatOptions, QuorumArguments, QuorumMode};
use milena_io::{Clock, Disk, RealClock, RealDisk, RealRng, Rng};
use milena_kafka_admin_tools::feature_tables;
use milena_metadata::MetadataVersion;
use milena_protocol::Uuid;
use milena_protocol::messages::UserScramCredentialRecord;

/// Subcommands of `milena storage`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Formats the log directories of a configuration.
    Format(Format),
    /// Shows information about the log directories of a configuration.
    Info(settings::Arguments),
    /// Rebuilds a controller quorum whose majority is gone for good.
    RecoverQuorum(recover_quorum::Arguments),
    /// Prints a random UUID, such as a cluster id.
    RandomUuid,
    /// Shows the default feature levels of a Kafka release.
    VersionMapping {
        /// Kafka release or metadata version; defaults to the latest stable one.
        #[arg(long, short = 'r', value_name = "VERSION")]
        release_version: Option<String>,
    },
    /// Shows the dependencies of feature levels.
    FeatureDependencies {
        /// A feature level; can be repeated.
        #[arg(long, short = 'f', value_name = "FEATURE=LEVEL", required = true)]
        feature: Vec<String>,
    },
}

/// Arguments of `milena storage format`.
#[derive(clap::Args)]
pub struct Format {
    #[command(flatten)]
    settings: settings::Arguments,
    /// Cluster id; random by default.
    #[arg(long, short = 't', value_name = "ID", allow_hyphen_values = true)]
    cluster_id: Option<String>,
    /// Skips formatted directories instead of failing.
    #[arg(long, short = 'g')]
    ignore_formatted: bool,
    /// Initial Kafka release or metadata version.
    #[arg(long, short = 'r', value_name = "VERSION")]
    release_version: Option<String>,
    /// A feature level; can be repeated.
    #[arg(long, short = 'f', value_name = "FEATURE=LEVEL")]
    feature: Vec<String>,
    /// An initial SCRAM credential: SCRAM-SHA-256=[name=alice,password=secret]; can be repeated.
    #[arg(long, short = 'S', value_name = "CREDENTIAL")]
    add_scram: Vec<String>,
    /// Makes this node the only voter of the quorum.
    #[arg(long, short = 's')]
    standalone: bool,
    /// Initial voters: id@host:port:directory, separated by commas.
    #[arg(long, short = 'I', value_name = "VOTERS")]
    initial_controllers: Option<String>,
    /// Formats without initial voters; the node learns them from the quorum.
    #[arg(long, short = 'N')]
    no_initial_controllers: bool,
}

/// Runs one of the storage commands.
pub fn run(command: &Command) -> Result<ExitCode> {
    match command {
        Command::Format(arguments) => arguments.run(),
        Command::Info(settings) => info(settings),
        Command::RecoverQuorum(arguments) => recover_quorum::run(arguments),
        Command::RandomUuid => {
            print(&format!("{}\n", random_id()));
            Ok(ExitCode::SUCCESS)
        }
        Command::VersionMapping { release_version } => {
            print(&feature_tables::version_mapping(release_version.as_deref())?);
            Ok(ExitCode::SUCCESS)
        }
        Command::FeatureDependencies { feature } => {
            let levels = feature.iter().map(|text| feature_tables::parse_feature(text));
            let levels = levels.collect::<Result<Vec<_>, _>>().map_err(Error::msg)?;
            print(&feature_tables::feature_dependencies(&levels)?);
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn info(settings: &settings::Arguments) -> Result<ExitCode> {
    let (_, config) = settings.load()?;
    let dirs = config.all_dirs();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let info = milena_format::info(&disk, &dirs);
    print(&info.to_string());
    Ok(if info.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

impl Format {
    fn run(&self) -> Result<ExitCode> {
        let (_, config) = self.settings.load()?;
        let options = self.options(&config)?;
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
        let formatted = milena_format::format(&disk, &options, &mut RealRng, RealClock::new().now_ms())?;
        for line in formatted.lines {
            print(&format!("{line}\n"));
        }
        Ok(ExitCode::SUCCESS)
    }

    fn options(&self, config: &BrokerConfig) -> Result<FormatOptions> {
        let release = self.release_version.as_deref().map(MetadataVersion::from_name).transpose()?;
        let has_peers = config.quorum_voters().len() > 1
            || self.no_initial_controllers
            || self.initial_controllers.as_ref().is_some_and(|voters| voters.contains(','));
        if self.cluster_id.is_none() && !config.is_controller() {
            warn("without --cluster-id the id is random, and the broker can join no existing cluster");
        } else if self.cluster_id.is_none() && has_peers {
            warn("without --cluster-id the id is random, but all nodes of a cluster need the same one");
        }
        let cluster_id = self.cluster_id.clone().unwrap_or_else(|| random_id().to_string());
        Ok(FormatOptions {
            cluster_id,
            node_id: config.node_id(),
            dirs: config.all_dirs(),
            metadata_dir: PathBuf::from(config.metadata_log_dir()),
            is_controller: config.is_controller(),
            mode: self.mode(config)?,
            release,
            features: feature_tables::parse_features(&self.feature).map_err(Error::msg)?,
            ignore_formatted: self.ignore_formatted,
            scram: self.credentials()?,
        })
    }

    fn mode(&self, config: &BrokerConfig) -> Result<QuorumMode> {
        let endpoint = milena_node::standalone_voter(config);
        let arguments = QuorumArguments {
            is_controller: config.is_controller(),
            static_voters: !config.quorum_voters().is_empty(),
            standalone: self.standalone.then(|| endpoint.clone()),
            initial_controllers: self.initial_controllers.as_deref(),
            no_initial_controllers: self.no_initial_controllers,
            controller_listener: &endpoint.name,
        };
        Ok(QuorumMode::choose(arguments)?)
    }

    fn credentials(&self) -> Result<Vec<UserScramCredentialRecord<'static>>> {
        let credentials = self.add_scram.iter().map(|text| milena_format::parse_scram(text, &mut RealRng));
        Ok(credentials.collect::<Result<_, _>>()?)
    }
}

fn random_id() -> Uuid {
    Uuid::random(|bytes| RealRng.fill(bytes))
}
