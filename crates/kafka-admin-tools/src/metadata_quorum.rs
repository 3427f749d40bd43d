//! kafka-metadata-quorum.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

use milena_cli::output::{print, print_error};
use milena_client::admin::{QuorumDescription, QuorumReplica, VoterEndpoint};
use milena_client::{Admin, Error};
use milena_config::{properties, providers};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, java, now_ms};
use milena_protocol::{ErrorCode, Uuid};

use super::subcommands::{self, Command};
use super::table::table;
use super::with_admin;

const COMMON: &[Flag] = &[
    Flag::value("bootstrap-controller", "A comma-separated list of host:port pairs of the KRaft controllers."),
    Flag::value("bootstrap-server", "A comma-separated list of host:port pairs to connect to."),
    Flag::value(
        "command-config",
        "Property file containing configs to be passed to Admin Client. For add-controller, the file is used to specify \
         the controller properties as well.",
    ),
    Flag::switch("help", "show this help message and exit").short("h"),
];

const HELP: Flag = Flag::switch("help", "show this help message and exit").short("h");
const DRY_RUN: Flag = Flag::switch("dry-run", "True if we should print what would be done, but not do it.");

const COMMANDS: &[Command] = &[
    Command {
        name: "describe",
        help: "Describe the metadata quorum info",
        flags: &[
            HELP,
            Flag::switch("status", "A short summary of the quorum status."),
            Flag::switch("replication", "Detailed information about the status of replication"),
            Flag::switch("human-readable", "Human-readable output"),
        ],
        required: &[],
    },
    Command {
        name: "add-controller",
        help: "Add a controller to the KRaft controller cluster",
        flags: &[HELP, DRY_RUN],
        required: &[],
    },
    Command {
        name: "remove-controller",
        help: "Remove a controller from the KRaft controller cluster",
        flags: &[
            HELP,
            Flag::value("controller-id", "The id of the controller to remove.").short("i"),
            Flag::value("controller-directory-id", "The directory ID of the controller to remove.").short("d"),
            DRY_RUN,
            Flag::switch("unregister", "Also unregister the controller after removing it from the voter set."),
        ],
        required: &["controller-id", "controller-directory-id"],
    },
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    subcommands::run("kafka-metadata-quorum", COMMON, COMMANDS, arguments, execute, |exception| {
        print_error(&format!("{}\n", exception.caught().0));
    })
}

/// An error that is printed as its message only.
fn terse(message: impl Into<String>) -> ToolError {
    JavaException::argument(message).into()
}

fn execute(command: &str, options: &Options) -> Result<(), ToolError> {
    let names = ["--bootstrap-server", "--bootstrap-controller"];
    subcommands::check_bootstrap(options, names).map_err(ToolError::Usage)?;
    match command {
        "describe" => describe(options),
        "add-controller" => add(options),
        _ => remove(options),
    }
}

fn describe(options: &Options) -> Result<(), ToolError> {
    let (status, replication) = (options.has("status"), options.has("replication"));
    let human = options.has("human-readable");
    match (status, replication) {
        (true, true) => {
            Err(terse("Only one of --status or --replication should be specified with describe sub-command"))
        }
        (false, false) => Err(terse("One of --status or --replication must be specified with describe sub-command")),
        (true, false) if human => Err(terse("The option --human-readable is only supported along with --replication")),
        (true, false) => with_admin(options, async |admin| {
            let id = admin.describe_cluster().await?.id;
            print(&summary(&id, &admin.describe_quorum().await?)?);
            Ok(())
        }),
        (false, true) => with_admin(options, async |admin| {
            print(&replicas(&admin.describe_quorum().await?, human)?);
            Ok(())
        }),
    }
}

/// The leader's own state.
fn leader(quorum: &QuorumDescription) -> Result<&QuorumReplica, JavaException> {
    let found = quorum.voters.iter().find(|voter| voter.id == quorum.leader);
    found.ok_or_else(|| JavaException::new("java.util.NoSuchElementException", "No value present"))
}

fn summary(cluster_id: &str, quorum: &QuorumDescription) -> Result<String, JavaException> {
    let leader = leader(quorum)?;
    let slowest = quorum.voters.iter().min_by_key(|voter| voter.log_end_offset).unwrap_or(leader);
    let lag_ms = match (leader.last_caught_up, slowest.last_caught_up) {
        _ if slowest == leader => 0,
        (Some(leader), Some(slowest)) => leader.saturating_sub(slowest),
        _ => -1,
    };
    Ok(format!(
        "ClusterId:              {cluster_id}\nLeaderId:               {}\nLeaderEpoch:            {}\n\
         HighWatermark:          {}\nMaxFollowerLag:         {}\nMaxFollowerLagTimeMs:   {lag_ms}\n\
         CurrentVoters:          {}\nCurrentObservers:       {}\n",
        quorum.leader,
        quorum.leader_epoch,
        quorum.high_watermark,
        leader.log_end_offset.saturating_sub(slowest.log_end_offset),
        nodes(quorum, &quorum.voters),
        nodes(quorum, &quorum.observers),
    ))
}

/// Formats replicas as a JSON array, omitting unknown directory ids and endpoints.
fn nodes(quorum: &QuorumDescription, replicas: &[QuorumReplica]) -> String {
    let node = |replica: &QuorumReplica| {
        let mut text = format!("{{\"id\": {}", replica.id);
        if !replica.directory_id.is_zero() {
            text += &format!(", \"directoryId\": \"{}\"", replica.directory_id);
        }
        let endpoints = quorum.endpoints.get(&replica.id).map(Vec::as_slice).unwrap_or_default();
        if !endpoints.is_empty() {
            let endpoints: Vec<String> =
                endpoints.iter().map(|endpoint| format!("\"{}\"", format_endpoint(endpoint))).collect();
            text += &format!(", \"endpoints\": [{}]", endpoints.join(", "));
        }
        text + "}"
    };
    format!("[{}]", replicas.iter().map(node).collect::<Vec<_>>().join(", "))
}

/// Formats an endpoint as `CONTROLLER://host:9093`.
fn format_endpoint(endpoint: &VoterEndpoint) -> String {
    let host = if endpoint.host.contains(':') { format!("[{}]", endpoint.host) } else { endpoint.host.clone() };
    format!("{}://{host}:{}", endpoint.listener, endpoint.port)
}

fn replicas(quorum: &QuorumDescription, human: bool) -> Result<String, JavaException> {
    let leader = leader(quorum)?;
    let time = |timestamp: Option<i64>, field: &str| match timestamp {
        None => Ok("-1".to_owned()),
        Some(timestamp) if human => ago(timestamp, now_ms(), field),
        Some(timestamp) => Ok(timestamp.to_string()),
    };
    let row = |replica: &QuorumReplica, status: &str| {
        Ok(vec![
            replica.id.to_string(),
            replica.directory_id.to_string(),
            replica.log_end_offset.to_string(),
            leader.log_end_offset.saturating_sub(replica.log_end_offset).to_string(),
            time(replica.last_fetch, "last fetch")?,
            time(replica.last_caught_up, "last caught up")?,
            status.to_owned(),
        ])
    };
    let followers = quorum.voters.iter().filter(|voter| voter.id != leader.id).map(|voter| row(voter, "Follower"));
    let observers = quorum.observers.iter().map(|observer| row(observer, "Observer"));
    let rows = [row(leader, "Leader")].into_iter().chain(followers).chain(observers);
    const HEADERS: [&str; 7] =
        ["NodeId", "DirectoryId", "LogEndOffset", "Lag", "LastFetchTimestamp", "LastCaughtUpTimestamp", "Status"];
    Ok(table(&HEADERS, rows.collect::<Result<_, JavaException>>()?))
}

fn ago(timestamp: i64, now: i64, field: &str) -> Result<String, JavaException> {
    if timestamp > 0 && timestamp <= now {
        return Ok(format!("{} ms ago", now - timestamp));
    }
    let message = format!(
        "Error while computing relative time, possible drift in system clock.\nCurrent timestamp is {now}, {field} \
         timestamp is {timestamp}"
    );
    Err(JavaException::new(java::KAFKA_EXCEPTION, message))
}

/// A controller as its own configuration describes it.
struct Controller {
    id: i32,
    directory_id: Uuid,
    endpoints: Vec<VoterEndpoint>,
}

fn add(options: &Options) -> Result<(), ToolError> {
    let Some(file) = options.value("command-config")? else {
        return Err(terse(
            "You must supply the configuration file of the controller you are adding when using add-controller.",
        ));
    };
    let controller = Controller::read(Path::new(file)).map_err(terse)?;
    let Controller { id, directory_id, endpoints } = &controller;
    let done = if options.has("dry-run") {
        "DRY RUN of adding"
    } else {
        with_admin(options, async |admin: &Admin| Ok(admin.add_raft_voter(*id, *directory_id, endpoints).await?))?;
        "Added"
    };
    let endpoints = endpoints.iter().map(format_endpoint).collect::<Vec<_>>().join(", ");
    print(&format!("{done} controller {id} with directory id {directory_id} and endpoints: {endpoints}\n"));
    Ok(())
}

impl Controller {
    fn read(file: &Path) -> Result<Self, String> {
        let pairs = properties::read(file).map_err(|error| match error.kind() {
            ErrorKind::NotFound => format!("Properties file {} does not exist.", file.display()),
            _ => format!("{}: {error}", file.display()),
        })?;
        let mut pairs: Vec<_> = pairs.into_iter().map(|pair| (pair.name, pair.value)).collect();
        providers::resolve_all(&mut pairs).map_err(|error| format!("{}: {error}", file.display()))?;
        let pairs = pairs.into_iter().collect::<BTreeMap<_, _>>();
        let get = |name: &str| pairs.get(name).map(|value| value.trim());
        const HINT: &str = "Is this a valid controller configuration file?";
        let id = get("node.id").ok_or_else(|| format!("node.id not found in configuration file. {HINT}"))?;
        let id: i32 = id.parse().map_err(|_| format!("For input string: \"{id}\""))?;
        if id < 0 {
            return Err(format!("node.id was negative in configuration file. {HINT}"));
        }
        if !get("process.roles").unwrap_or_default().contains("controller") {
            return Err(format!("process.roles did not contain 'controller' in configuration file. {HINT}"));
        }
        let first = |dirs: &'_ str| dirs.split(',').next().unwrap_or_default().to_owned();
        let dir = get("metadata.log.dir").map(str::to_owned).or_else(|| get("log.dirs").map(first));
        let dir = dir.ok_or_else(|| format!("Neither metadata.log.dir nor log.dirs were found. {HINT}"))?;
        let directory_id = directory_id(&dir)?;
        let listeners = ["listeners", "advertised.listeners"].into_iter().filter_map(get).flat_map(endpoints);
        let listeners = listeners.map(|endpoint| (endpoint.listener.clone(), endpoint)).collect::<BTreeMap<_, _>>();
        let names = get("controller.listener.names");
        let names = names.ok_or_else(|| format!("controller.listener.names was not found. {HINT}"))?;
        let named = names.split(',').map(|name| {
            let name = name.trim().to_uppercase();
            let found = listeners.get(&name).cloned();
            found.ok_or_else(|| format!("Cannot find information about controller listener name: {name}"))
        });
        Ok(Self { id, directory_id, endpoints: named.collect::<Result<_, _>>()? })
    }
}

fn directory_id(dir: &str) -> Result<Uuid, String> {
    let pairs = properties::read(&Path::new(dir).join("meta.properties"));
    let pairs = pairs.map_err(|_| format!("Unable to read meta.properties from {dir}"))?;
    let id = pairs.iter().find(|pair| pair.name == "directory.id").and_then(|pair| pair.value.parse().ok());
    id.ok_or_else(|| format!("No directory id found in {dir}"))
}

/// Parses a list of `NAME://host:port`. An empty host means `localhost`.
fn endpoints(text: &str) -> Vec<VoterEndpoint> {
    let endpoint = |text: &str| {
        let (listener, address) = text.trim().split_once("://")?;
        let (host, port) = address.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']);
        let host = if host.is_empty() { "localhost" } else { host };
        Some(VoterEndpoint { listener: listener.to_uppercase(), host: host.to_owned(), port: port.parse().ok()? })
    };
    text.split(',').filter_map(endpoint).collect()
}

fn remove(options: &Options) -> Result<(), ToolError> {
    let id: i32 = options.number("controller-id")?.unwrap_or_default();
    if id < 0 {
        return Err(terse(format!("Invalid negative --controller-id: {id}")));
    }
    let text = options.value("controller-directory-id")?.unwrap_or_default();
    let directory_id: Uuid =
        text.parse().map_err(|error| terse(format!("Failed to parse --controller-directory-id: {error}")))?;
    let unregister = options.has("unregister");
    let done = if options.has("dry-run") {
        "DRY RUN of removing"
    } else {
        with_admin(options, async |admin: &Admin| match admin.remove_raft_voter(id, directory_id).await {
            Err(error) if unregister && is_not_voter(&error) => Err(still_registered("remove KRaft voter", id, &error)),
            other => Ok(other?),
        })?;
        "Removed"
    };
    print(&format!("{done} KRaft controller {id} with directory id {directory_id}\n"));
    if unregister && options.has("dry-run") {
        print(&format!("DRY RUN of unregistering KRaft controller {id}\n"));
    } else if unregister {
        let failed = |error| still_registered("unregister controller", id, &error);
        with_admin(options, async |admin: &Admin| admin.unregister_controller(id).await.map_err(failed))?;
        print(&format!("Unregistered KRaft controller {id}\n"));
    }
    Ok(())
}

/// Whether the controller is not a voter, or the cluster does not support voter changes.
fn is_not_voter(error: &Error) -> bool {
    matches!(error, Error::UnsupportedVersion { .. })
        || matches!(error.code(), Some(ErrorCode::UNSUPPORTED_VERSION | ErrorCode::VOTER_NOT_FOUND))
}

fn still_registered(action: &str, id: i32, error: &Error) -> ToolError {
    terse(format!(
        "Failed to {action} {id}: {}. To unregister the controller from the cluster, run `kafka-cluster.sh \
         unregister-controller --id {id}`.",
        java::exception(error).message
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum() -> QuorumDescription {
        let replica = |id, log_end_offset, last_caught_up| QuorumReplica {
            id,
            directory_id: Uuid::ZERO,
            log_end_offset,
            last_fetch: last_caught_up,
            last_caught_up,
        };
        let endpoint = VoterEndpoint { listener: "C".to_owned(), host: "::1".to_owned(), port: 9093 };
        QuorumDescription {
            leader: 1,
            leader_epoch: 3,
            high_watermark: 20,
            voters: vec![replica(1, 21, Some(900)), replica(2, 15, Some(400))],
            observers: vec![replica(7, 9, None)],
            endpoints: [(1, vec![endpoint])].into(),
        }
    }

    #[test]
    fn the_summary_shows_the_lag_of_the_slowest_voter() {
        let expected = "ClusterId:              c\nLeaderId:               1\nLeaderEpoch:            3\n\
            HighWatermark:          20\nMaxFollowerLag:         6\nMaxFollowerLagTimeMs:   500\n\
            CurrentVoters:          [{\"id\": 1, \"endpoints\": [\"C://[::1]:9093\"]}, {\"id\": 2}]\n\
            CurrentObservers:       [{\"id\": 7}]\n";
        assert_eq!(summary("c", &quorum()), Ok(expected.to_owned()));
    }

    #[test]
    fn the_leader_is_the_first_of_the_replicas() {
        let text = replicas(&quorum(), false).unwrap();
        let statuses: Vec<&str> = text.lines().map(|line| line.trim_end().rsplit('\t').next().unwrap()).collect();
        assert_eq!(statuses, ["Status", "Leader", "Follower", "Observer"]);
        assert_eq!(ago(5, 7, "last fetch"), Ok("2 ms ago".to_owned()));
        assert!(ago(8, 7, "last fetch").is_err());
    }

    #[test]
    fn a_controllers_file_gives_its_id_and_endpoints() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("c.properties");
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            Controller::read(&file).map(|found| found.endpoints.iter().map(format_endpoint).collect::<Vec<_>>())
        };
        let hint = "Is this a valid controller configuration file?";
        assert_eq!(read("a=b"), Err(format!("node.id not found in configuration file. {hint}")));
        std::fs::write(dir.path().join("meta.properties"), "directory.id=AAAAAAAAAAAAAAAAAAAAAw\n").unwrap();
        let good = format!(
            "node.id=3\nprocess.roles=controller\nlog.dirs={}\nlisteners=CONTROLLER://:9093\ncontroller.listener.names=",
            dir.path().display()
        );
        assert_eq!(read(&format!("{good}CONTROLLER\n")), Ok(vec!["CONTROLLER://localhost:9093".to_owned()]));
        let none = "Cannot find information about controller listener name: OTHER";
        assert_eq!(read(&format!("{good}other\n")), Err(none.to_owned()));
    }
}
