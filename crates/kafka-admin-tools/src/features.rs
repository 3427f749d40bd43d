//! kafka-features.

use std::collections::BTreeMap;
use std::process::ExitCode;

use milena_cli::output::{print, print_error};
use milena_client::Admin;
use milena_client::admin::{FeatureUpdate, UpgradeType};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, java};
use milena_metadata::{FeatureError, METADATA_VERSION, MetadataVersion, features};

use super::feature_tables::{self, DependencyError};
use super::subcommands::{self, Command};
use super::with_admin;

const COMMON: &[Flag] = &[
    Flag::value("bootstrap-server", "A comma-separated list of host:port pairs to connect to."),
    Flag::value("bootstrap-controller", "A comma-separated list of host:port pairs of the KRaft controllers."),
    Flag::value("command-config", "Property file containing configs to be passed to Admin Client."),
    Flag::switch("help", "show this help message and exit").short("h"),
];

const HELP: Flag = Flag::switch("help", "show this help message and exit").short("h");
const NODE: Flag = Flag::value("node-id", "The node id to which the requests should be sent.");
const METADATA: Flag = Flag::value("metadata", "DEPRECATED -- The level of the metadata. For example, 3.3-IV3.");
const RELEASE: Flag = Flag::value("release-version", "The release version to set all features to.");
const FEATURE: Flag = Flag::value("feature", "A feature, in feature=level format. For example: `metadata.version=5`.");
const DRY_RUN: Flag = Flag::switch("dry-run", "Validate this, but do not perform it.");
const UNSAFE: Flag = Flag::switch("unsafe", "Perform this even if it may irreversibly destroy metadata.");

const COMMANDS: &[Command] = &[
    Command {
        name: "describe",
        help: "Describes the current active feature flags.",
        flags: &[HELP, NODE],
        required: &[],
    },
    Command {
        name: "upgrade",
        help: "Upgrade one or more feature flags.",
        flags: &[HELP, METADATA, RELEASE, FEATURE, DRY_RUN],
        required: &[],
    },
    Command {
        name: "downgrade",
        help: "Downgrade one or more feature flags.",
        flags: &[HELP, METADATA, RELEASE, FEATURE, UNSAFE, DRY_RUN],
        required: &[],
    },
    Command {
        name: "disable",
        help: "Disable one or more feature flags. This is the same as downgrading the version to zero.",
        flags: &[HELP, FEATURE, UNSAFE, DRY_RUN],
        required: &[],
    },
    Command {
        name: "version-mapping",
        help: "Look up the corresponding features for a given metadata version.",
        flags: &[HELP, RELEASE],
        required: &[],
    },
    Command {
        name: "feature-dependencies",
        help: "Look up dependencies for a given feature version.",
        flags: &[HELP, FEATURE],
        required: &["feature"],
    },
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    subcommands::run("kafka-features", COMMON, COMMANDS, arguments, execute, |exception| {
        print_error(&format!("{}\n", exception.caught().0));
    })
}

/// An error that is printed as its message only.
fn terse(message: impl ToString) -> ToolError {
    JavaException::argument(message.to_string()).into()
}

fn execute(command: &str, options: &Options) -> Result<(), ToolError> {
    let usage_error = |reason: &str| terse(format!("Command line error: {reason}. Type --help for help."));
    if !options.has("bootstrap-server") && !options.has("bootstrap-controller") {
        return Err(usage_error("You must specify either --bootstrap-controller or --bootstrap-server."));
    }
    let names = ["--bootstrap-server", "--bootstrap-controller"];
    subcommands::check_bootstrap(options, names).map_err(|message| usage_error(&message))?;
    let down = if options.has("unsafe") { UpgradeType::UnsafeDowngrade } else { UpgradeType::SafeDowngrade };
    let updates = match command {
        "version-mapping" => {
            print(&feature_tables::version_mapping(options.value("release-version")?).map_err(terse)?);
            return Ok(());
        }
        "feature-dependencies" => {
            let levels = options.values("feature").into_iter().map(feature_tables::parse_feature);
            let levels = levels.collect::<Result<Vec<_>, _>>().map_err(terse)?;
            let dependencies = feature_tables::feature_dependencies(&levels).map_err(|error| match error {
                DependencyError::Level { name, level } => terse(FeatureError::Level { name, level }),
                other => terse(other),
            });
            print(&dependencies?);
            return Ok(());
        }
        "describe" => return with_admin(options, async |admin| describe(admin, options).await),
        "disable" => collect_levels(options.values("feature").into_iter().map(|name| Ok((name.to_owned(), 0))))?,
        "upgrade" => levels(options, UpgradeType::Upgrade)?,
        _ => levels(options, down)?,
    };
    let kind = if command == "upgrade" { UpgradeType::Upgrade } else { down };
    if updates.is_empty() {
        return Err(terse(format!("You must specify at least one feature to {command}")));
    }
    let update = |(name, level): (String, i16)| FeatureUpdate { name, level, kind };
    let updates: Vec<FeatureUpdate> = updates.into_iter().map(update).collect();
    with_admin(options, async |admin| update_features(admin, command, &updates, options.has("dry-run")).await)
}

async fn describe(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let node: Option<i32> = options.number("node-id")?;
    if let Some(node) = node.filter(|node| *node < 0) {
        return Err(terse(format!("Invalid node id {node}: must be non-negative.")));
    }
    let found = admin.describe_features_of(node).await?;
    let epoch = found.epoch.map_or_else(|| "-".to_owned(), |epoch| epoch.to_string());
    for feature in found.features {
        let level = |level: i16| match MetadataVersion::from_level(level) {
            _ if feature.name != METADATA_VERSION => level.to_string(),
            Ok(version) => version.name().to_owned(),
            Err(_) => format!("UNKNOWN {level}"),
        };
        print(&format!(
            "Feature: {:<40}  SupportedMinVersion: {:<15}  SupportedMaxVersion: {:<15}  FinalizedVersionLevel: {:<15}  \
             Epoch: {epoch}\n",
            feature.name,
            level(feature.supported_min),
            level(feature.supported_max),
            level(feature.finalized)
        ));
    }
    Ok(())
}

/// The feature levels selected by `--release-version`, or by `--metadata` and `--feature`.
fn levels(options: &Options, kind: UpgradeType) -> Result<BTreeMap<String, i16>, ToolError> {
    let (metadata, release) = (options.value("metadata")?, options.value("release-version")?);
    if release.is_some() && (metadata.is_some() || options.has("feature")) {
        return Err(terse("Can not specify `release-version` with other feature flags."));
    }
    let metadata_version = |level: MetadataVersion| (METADATA_VERSION.to_owned(), level.level());
    if let Some(release) = release {
        let version = MetadataVersion::from_name(release).map_err(terse)?;
        let others = features().iter().filter(|feature| feature.name != METADATA_VERSION);
        let others = others.map(|feature| (feature.name.to_owned(), feature.default_level(version)));
        // An upgrade skips features that are at level 0 in the release.
        let others = others.filter(|(_, level)| kind != UpgradeType::Upgrade || *level > 0);
        return Ok(others.chain([metadata_version(version)]).collect::<BTreeMap<_, _>>());
    }
    let mut given = Vec::new();
    if let Some(metadata) = metadata {
        print(" `metadata` flag is deprecated and may be removed in a future release.\n");
        given.push(Ok(metadata_version(MetadataVersion::from_name(metadata).map_err(terse)?)));
    }
    given.extend(options.values("feature").into_iter().map(feature_tables::parse_feature));
    collect_levels(given.into_iter())
}

/// Collects the levels, rejecting duplicate features.
fn collect_levels(
    given: impl Iterator<Item = Result<(String, i16), String>>,
) -> Result<BTreeMap<String, i16>, ToolError> {
    let mut levels = BTreeMap::new();
    for level in given {
        let (name, level) = level.map_err(terse)?;
        if levels.insert(name.clone(), level).is_some() {
            return Err(terse(format!("Feature {name} was specified more than once.")));
        }
    }
    Ok(levels)
}

/// Sends the update and prints the result for each feature.
async fn update_features(
    admin: &Admin,
    command: &str,
    updates: &[FeatureUpdate],
    dry_run: bool,
) -> Result<(), ToolError> {
    let outcomes = match admin.update_features(updates, dry_run).await {
        Ok(outcomes) => outcomes,
        Err(error) => updates.iter().map(|update| (update.name.clone(), Err(error.clone()))).collect(),
    };
    let mut failed = 0;
    for (update, (name, outcome)) in updates.iter().zip(&outcomes) {
        let level = update.level;
        match outcome {
            Ok(()) => {
                let verb = if dry_run { "can be" } else { "was" };
                let done =
                    if command == "disable" { "disabled.".to_owned() } else { format!("{command}d to {level}.") };
                print(&format!("{name} {verb} {done}\n"));
            }
            Err(error) => {
                let verb = if dry_run { "Can not" } else { "Could not" };
                let rest = if command == "disable" { String::new() } else { format!(" to {level}") };
                print(&format!("{verb} {command} {name}{rest}. {}\n", java::exception(error).message));
                failed += 1;
            }
        }
    }
    if failed > 0 {
        return Err(terse(format!("{failed} out of {} operation(s) failed.", updates.len())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str, kind: UpgradeType) -> Result<String, String> {
        const FLAGS: &[Flag] = &[METADATA, RELEASE, FEATURE];
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let options = Options::parse(FLAGS, &words).map_err(|usage_error| usage_error.message)?;
        match levels(&options, kind) {
            Ok(levels) => {
                Ok(levels.iter().map(|(name, level)| format!("{name}={level}")).collect::<Vec<_>>().join(" "))
            }
            Err(ToolError::Exception(exception)) => Err(exception.message),
            Err(_) => Err(String::new()),
        }
    }

    #[test]
    fn a_release_selects_the_levels_of_all_its_features() {
        let up = read("--release-version 3.9", UpgradeType::Upgrade).unwrap();
        assert_eq!(up, "kraft.version=1 metadata.version=21");
        let down = read("--release-version 3.9", UpgradeType::SafeDowngrade).unwrap();
        assert!(down.contains("group.version=0") && down.contains("metadata.version=21"), "{down}");
    }

    #[test]
    fn a_feature_cannot_be_repeated_or_combined_with_a_release() {
        let up = |line| read(line, UpgradeType::Upgrade);
        assert_eq!(up("--feature a=1 --feature b=2"), Ok("a=1 b=2".to_owned()));
        assert_eq!(up("--feature a=1 --feature a=2"), Err("Feature a was specified more than once.".to_owned()));
        assert_eq!(
            up("--feature a=1 --release-version 4.0"),
            Err("Can not specify `release-version` with other feature flags.".to_owned())
        );
        assert!(up("--release-version 9.9").unwrap_err().starts_with("Unknown metadata.version '9.9'."));
    }
}
