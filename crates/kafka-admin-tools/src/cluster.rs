//! kafka-cluster.

use std::fmt::Write as _;
use std::process::ExitCode;

use milena_cli::connect;
use milena_cli::output::{Cell, column_width, escape, print, print_error};
use milena_client::Error;
use milena_client::admin::{BrokerDescription, Endpoints};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError};

use super::subcommands::{self, Command};
use super::{api_versions, connection};

const SERVER: Flag =
    Flag::value("bootstrap-server", "A list of host/port pairs to use for establishing the connection.").short("b");
const CONTROLLER: Flag =
    Flag::value("bootstrap-controller", "A list of host/port pairs of the KRaft controllers.").short("C");
const CONFIG: Flag = Flag::value("config", "(DEPRECATED) Use --command-config instead.");
const COMMAND_CONFIG: Flag = Flag::value("command-config", "Config properties file for the Admin client.").short("c");
const HELP: Flag = Flag::switch("help", "show this help message and exit").short("h");

const PLAIN: &[Flag] = &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, HELP];
const BROKER: Flag = Flag::value("id", "The ID of the broker to unregister.").short("i");
const WITH_BROKER: &[Flag] = &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, HELP, BROKER];
const VOTER: Flag = Flag::value("id", "The ID of the controller to unregister.").short("i");
const WITH_VOTER: &[Flag] = &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, HELP, VOTER];
const FENCED: Flag =
    Flag::switch("include-fenced-brokers", "Whether to include fenced brokers when listing broker endpoints");
const WITH_FENCED: &[Flag] = &[SERVER, CONTROLLER, CONFIG, COMMAND_CONFIG, HELP, FENCED];

const COMMANDS: &[Command] = &[
    Command { name: "cluster-id", help: "Get information about the ID of a cluster.", flags: PLAIN, required: &[] },
    Command { name: "unregister", help: "Unregister a broker.", flags: WITH_BROKER, required: &["id"] },
    Command { name: "unregister-controller", help: "Unregister a controller.", flags: WITH_VOTER, required: &["id"] },
    Command { name: "list-endpoints", help: "List endpoints", flags: WITH_FENCED, required: &[] },
    Command {
        name: "api-versions",
        help: "Get information about the api versions of the brokers or controllers.",
        flags: PLAIN,
        required: &[],
    },
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    subcommands::run("kafka-cluster", &[HELP], COMMANDS, arguments, execute, |exception| {
        print_error(&format!("{}\n", exception.caught().0));
    })
}

fn execute(command: &str, options: &Options) -> Result<(), ToolError> {
    subcommands::check_bootstrap(options, ["--bootstrap-server/-b", "--bootstrap-controller/-C"])
        .map_err(ToolError::Usage)?;
    if options.has("config") && options.has("command-config") {
        return Err(JavaException::argument("--config and --command-config cannot be specified together.").into());
    }
    if options.has("config") {
        print(
            "Option --config has been deprecated and will be removed in a future version. Use --command-config instead.\n",
        );
    }
    let controllers = options.has("bootstrap-controller");
    let id: i32 = options.number("id")?.unwrap_or_default();
    let file = options.value("command-config")?.or(options.value("config")?);
    connect::run(&connection(options, file)?, async |admin| match command {
        "cluster-id" => {
            print(&format!("Cluster ID: {}\n", escape(&admin.describe_cluster().await?.id)));
            Ok(())
        }
        "unregister" => unregistered("Broker", id, admin.unregister_broker(id).await),
        "unregister-controller" => unregistered("Controller", id, admin.unregister_controller(id).await),
        "list-endpoints" => {
            let fenced = options.has("include-fenced-brokers");
            if fenced && controllers {
                let message = "The option --include-fenced-brokers is only supported with --bootstrap-server option";
                return Err(JavaException::argument(message).into());
            }
            let which = if fenced { Endpoints::WithFenced } else { Endpoints::Brokers };
            print(&endpoints(&admin.describe_endpoints(which).await?.brokers, controllers));
            Ok(())
        }
        _ => api_versions::print_all(admin).await,
    })
}

fn unregistered(role: &str, id: i32, outcome: Result<(), Error>) -> Result<(), ToolError> {
    match outcome {
        Err(Error::UnsupportedVersion { .. }) => {
            let role = role.to_lowercase();
            print(&format!("The target cluster does not support the {role} unregistration API.\n"));
        }
        other => {
            other?;
            print(&format!("{role} {id} is no longer registered.\n"));
        }
    }
    Ok(())
}

/// Formats the endpoint table. Controllers have no state column.
fn endpoints(nodes: &[BrokerDescription], controllers: bool) -> String {
    let host_width = column_width(9, nodes.iter().map(|node| &*node.host));
    let rack_width = column_width(10, nodes.iter().filter_map(|node| node.rack.as_deref()));
    let mut text = String::new();
    let mut line = |id: &str, host: &str, port: &str, rack: &str, state: &str, kind: &str| {
        let (host, rack) = (Cell(host), Cell(rack));
        let state = if controllers { String::new() } else { format!("{state:<10} ") };
        let _ = writeln!(text, "{id:<10} {host:<host_width$} {port:<10} {rack:<rack_width$} {state}{kind:<15}");
    };
    line("ID", "HOST", "PORT", "RACK", "STATE", "ENDPOINT_TYPE");
    let kind = if controllers { "controller" } else { "broker" };
    for node in nodes {
        let state = if node.fenced { "fenced" } else { "unfenced" };
        let rack = node.rack.as_deref().unwrap_or("null");
        line(&node.id.to_string(), &node.host, &node.port.to_string(), rack, state, kind);
    }
    text
}
