//! kafka-client-metrics: the subscriptions of client telemetry (KIP-714).

use std::process::ExitCode;

use milena_cli::output::{escape, print, print_error};
use milena_client::Admin;
use milena_client::admin::{ConfigChange, ConfigResource, ResourceType};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, java, read_with, reject_combination};

use super::{configs, with_admin};

const ABOUT: &str = "This tool helps to manipulate and describe client metrics configurations.";
const KIND: ResourceType = ResourceType::ClientMetrics;

const FLAGS: &[Flag] = &[
    Flag::switch("alter", "Create or change a subscription. An empty value resets its config."),
    Flag::value("bootstrap-server", "REQUIRED: The server(s) to connect to."),
    Flag::value("command-config", "A properties file for the admin client."),
    Flag::switch("delete", "Delete a subscription."),
    Flag::switch("describe", "Show the configs of one subscription, or of all."),
    Flag::switch("generate-name", "Give the new subscription a random name."),
    Flag::switch("help", "Print usage information."),
    Flag::value("interval", "The time between a client's pushes, in milliseconds."),
    Flag::switch("list", "List the subscriptions."),
    Flag::list("match", "The clients to select, such as client_id=REGEX or client_software_name=REGEX."),
    Flag::list("metrics", "Prefixes of the names of the metrics."),
    Flag::value("name", "The name of the subscription."),
    Flag::switch("version", "Display Kafka version."),
];

/// The options that set a config, and its name.
const CONFIGS: [(&str, &str); 3] = [("interval", "interval.ms"), ("match", "match"), ("metrics", "metrics")];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        if exception.from_future {
            print(&format!("Error while executing client metrics command : {}\n", exception.message));
        } else {
            print_error(&format!("{}\n", exception.message));
        }
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read_with(&[], FLAGS, ABOUT, arguments)?;
    check(&options)?;
    with_admin(&options, async |admin| match options.has("alter") || options.has("delete") {
        true => change(admin, &options).await,
        false => show(admin, &options).await,
    })
}

fn check(options: &Options) -> Result<(), ToolError> {
    let argument = |message: &str| Err(JavaException::argument(message).into());
    if ["alter", "delete", "describe", "list"].iter().filter(|action| options.has(action)).count() != 1 {
        let message = "Command must include exactly one action: --alter, --delete, --describe or --list.";
        return Err(ToolError::Usage(message.to_owned()));
    }
    if !options.has("bootstrap-server") {
        return argument("--bootstrap-server must be specified.");
    }
    reject_combination(options, "list", &["name"])?;
    for action in ["delete", "describe", "list"] {
        reject_combination(options, action, &["generate-name", "interval", "match", "metrics"])?;
    }
    if options.has("alter") && options.has("name") == options.has("generate-name") {
        return argument("One of --name or --generate-name must be specified with --alter.");
    }
    if options.value("interval")?.is_some_and(|text| !text.is_empty() && text.parse::<i32>().is_err()) {
        return argument("Invalid interval value. Enter an integer, or leave empty to reset.");
    }
    if options.has("delete") && !options.has("name") {
        return argument("A client metrics resource name must be specified with --delete.");
    }
    Ok(())
}

/// `--alter`, and `--delete`, which resets every config.
async fn change(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let name = options.value("name")?.map_or_else(|| java::random_uuid().to_string(), str::to_owned);
    let changed = CONFIGS.into_iter().filter(|(option, _)| options.has("delete") || options.has(option));
    let changes = changed.map(|(option, key)| match options.values(option).join(",") {
        value if value.is_empty() => ConfigChange::Delete(key.to_owned()),
        value => ConfigChange::Set(key.to_owned(), value),
    });
    let resource = ConfigResource { kind: KIND, name: name.clone() };
    for (_, outcome) in admin.alter_configs(vec![(resource, changes.collect())], false).await? {
        outcome?;
    }
    let verb = if options.has("delete") { "Deleted" } else { "Altered" };
    print(&format!("{verb} client metrics config for {}.\n", escape(&name)));
    Ok(())
}

/// `--list` and `--describe`.
async fn show(admin: &Admin, options: &Options) -> Result<(), ToolError> {
    let mut names = configs::names(admin, KIND).await?;
    if options.has("list") {
        print(&(names.iter().map(|name| escape(name)).collect::<Vec<_>>().join("\n") + "\n"));
        return Ok(());
    }
    if let Some(name) = options.value("name")? {
        names.retain(|existing| existing == name);
        if names.is_empty() {
            let name = escape(name);
            print(&format!("The client metric resource {name} doesn't exist and doesn't have dynamic config.\n"));
        }
    }
    for name in &names {
        print(&format!("Client metrics configs for {} are:\n", escape(name)));
        for entry in configs::entries(admin, KIND, name, true).await? {
            print(&format!("  {}={}\n", escape(&entry.name), escape(entry.value.as_deref().unwrap_or("null"))));
        }
    }
    Ok(())
}
