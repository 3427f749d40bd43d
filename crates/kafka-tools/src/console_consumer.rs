//! kafka-console-consumer, and the parts that it has in common with kafka-console-share-consumer.

mod formatter;
mod reader;
pub(crate) mod share;

use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::{Connection, Properties, run_client};
use milena_cli::output::{escape, print, print_error};
use milena_cli::signal::Signal;

use super::jopt_simple::{Flag, Options};
use super::{JavaException, ToolError, end, java, literal_properties, one_of, pairs, properties, read_with, require};
use formatter::Formatter;
use reader::{ConsumeOptions, Reader};

const ABOUT: &str = "This tool helps to read data from Kafka topics and outputs it to standard output.";

const FLAGS: &[Flag] = &[
    Flag::value("bootstrap-server", "REQUIRED: The server(s) to connect to."),
    Flag::value("command-config", "Consumer config properties file."),
    Flag::value("command-property", "Consumer config properties in the form key=value."),
    Flag::value("consumer-property", "(DEPRECATED) Use --command-property instead."),
    Flag::value("consumer.config", "(DEPRECATED) Use --command-config instead."),
    Flag::switch("enable-systest-events", "Log lifecycle events of the consumer."),
    Flag::value("formatter", "The class that formats messages for display."),
    Flag::value("formatter-config", "Config properties file to initialize the message formatter."),
    Flag::value(
        "formatter-property",
        "print.timestamp, print.key, print.offset, print.epoch, print.partition, print.headers, print.value=true|false, \
         key.separator, line.separator, headers.separator, null.literal",
    ),
    Flag::switch("from-beginning", "Start with the earliest message rather than the latest."),
    Flag::value("group", "The consumer group id of the consumer."),
    Flag::switch("help", "Print usage information."),
    Flag::value("include", "Regular expression specifying list of topics to include for consumption."),
    Flag::value("isolation-level", "read_committed or read_uncommitted. (default: read_uncommitted)"),
    Flag::value("key-deserializer", "The class that deserializes keys."),
    Flag::value("max-messages", "The maximum number of messages to consume before exiting."),
    Flag::value("offset", "The offset to consume from, or 'earliest', or 'latest'. (default: latest)"),
    Flag::value("partition", "The partition to consume from."),
    Flag::value("property", "(DEPRECATED) Use --formatter-property instead."),
    Flag::switch("skip-message-on-error", "Skip a message that can't be processed instead of halt."),
    Flag::value("timeout-ms", "Exit if no message is available for this long."),
    Flag::value("topic", "The topic to consume from."),
    Flag::value("value-deserializer", "The class that deserializes values."),
    Flag::switch("version", "Display Kafka version."),
];

/// The hint that Kafka's tool prints.
const HINT: &str = "The consumer rebalance protocol (KIP-848) is production-ready! Set group.protocol=consumer to try it out. \
                    See https://kafka.apache.org/documentation/#consumer_rebalance_protocol\n";
/// Timeout for committing offsets and leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, report)
}

fn report(exception: JavaException) -> u8 {
    if exception.class.starts_with(java::OPTIONS) {
        print_error(&format!("Exception in thread \"main\" {}\n", exception.text()));
    } else {
        print_error(&format!("ERROR Unknown error when running consumer: {}\n", exception.text()));
    }
    1
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read_with(&[], FLAGS, ABOUT, arguments)?;
    check(&options)?;
    let mut settings = client_settings(&options, "consumer.config")?;
    set_reset(&options, &mut settings)?;
    let config = ConsumeOptions::new(&options)?;
    let formatter = formatter(&options)?;
    settings.extend(options.value("isolation-level")?.map(|level| ("isolation.level".to_owned(), level.to_owned())));
    let connection = Connection::from_properties("console-consumer", settings).map_err(|error| java::config(&error))?;
    // Kafka's tool prints the hint only when it subscribes.
    let protocol = connection.properties().filter(|(key, _)| *key == "group.protocol").last();
    if !options.has("partition") && protocol.is_none_or(|(_, protocol)| !protocol.eq_ignore_ascii_case("consumer")) {
        print_error(HINT);
    }
    let mut reader = Reader::new(config, formatter, connection.properties());
    let outcome = run_client(&connection, async |client| {
        let mut consumer = crate::consumer(client).properties(connection.properties())?.build()?;
        let outcome = tokio::select! {
            outcome = reader.run(client, &mut consumer) => outcome,
            signal = Signal::shutdown_requested() => Err(ToolError::Stopped(signal)),
        };
        if let Err(error) = consumer.close(CLOSE_TIMEOUT).await {
            print_error(&format!("ERROR {}\n", java::send_error(&error, "").text()));
        }
        outcome
    });
    print_total(&options, reader.read());
    outcome
}

fn print_total(options: &Options, read: u64) {
    print_error(&format!("Processed a total of {read} messages\n"));
    if options.has("enable-systest-events") {
        print("shutdown_complete\n");
    }
}

/// The client's properties, with its group and servers. `old_file_option` is the deprecated name of `--command-config`.
fn client_settings(options: &Options, old_file_option: &str) -> Result<Properties, ToolError> {
    let renamed = [("consumer-property", "command-property"), (old_file_option, "command-config")];
    if let Some((old, new)) = renamed.iter().find(|(old, new)| options.has(old) && options.has(new)) {
        return Err(ToolError::Usage(format!("Options --{old} and --{new} cannot be specified together.")));
    }
    for (old, new) in renamed {
        if options.has(old) {
            print(&format!(
                "Option --{old} is deprecated and will be removed in a future version. Use --{new} instead.\n"
            ));
        }
    }
    let mut settings =
        properties(options, &["command-config", old_file_option], &["command-property", "consumer-property"])?;
    check_group(options, &settings, old_file_option)?;
    for (option, key) in [("group", "group.id"), ("bootstrap-server", "bootstrap.servers")] {
        settings.extend(options.value(option)?.map(|value| (key.to_owned(), value.to_owned())));
    }
    Ok(settings)
}

/// Rejects incompatible options.
fn check(options: &Options) -> Result<(), ToolError> {
    let usage = |message: &str| Err(ToolError::Usage(message.to_owned()));
    one_of(options, ["topic", "include"])?;
    if options.has("partition") {
        if !options.has("topic") {
            return usage("The topic is required when partition is specified.");
        }
        if options.has("from-beginning") && options.has("offset") {
            return usage("Options from-beginning and offset cannot be specified together.");
        }
    } else if options.has("offset") {
        return usage("The partition is required when offset is specified.");
    }
    require(options, &["bootstrap-server"])
}

/// Rejects conflicting group ids, and a group combined with `--partition`.
fn check_group(options: &Options, properties: &Properties, old_file_option: &str) -> Result<(), ToolError> {
    let mut groups: Vec<&str> = properties.iter().filter(|(key, _)| key == "group.id").map(|(_, id)| &**id).collect();
    groups.extend(options.value("group")?);
    groups.sort_unstable();
    groups.dedup();
    match groups[..] {
        [] => Ok(()),
        [_] if options.has("partition") => {
            Err(ToolError::Usage("Options group and partition cannot be specified together.".to_owned()))
        }
        [_] => Ok(()),
        _ => {
            let ids = groups.iter().map(|id| format!("'{}'", escape(id))).collect::<Vec<_>>().join(", ");
            Err(ToolError::Usage(format!(
                "The group ids provided in different places (directly using '--group', via '--consumer-property', or via \
                 '--{old_file_option}') do not match. Detected group ids: {ids}"
            )))
        }
    }
}

/// Sets `auto.offset.reset` unless a property already does.
fn set_reset(options: &Options, properties: &mut Properties) -> Result<(), ToolError> {
    let from_beginning = options.has("from-beginning");
    match properties.iter().rfind(|(key, _)| key == "auto.offset.reset") {
        Some((_, reset)) if from_beginning && reset != "earliest" => Err(ToolError::Usage(format!(
            "Can't simultaneously specify --from-beginning and 'auto.offset.reset={reset}', please remove one option"
        ))),
        Some(_) => Ok(()),
        None => {
            let reset = if from_beginning { "earliest" } else { "latest" };
            properties.push(("auto.offset.reset".to_owned(), reset.to_owned()));
            Ok(())
        }
    }
}

/// Creates the formatter from its class and properties.
fn formatter(options: &Options) -> Result<Formatter, ToolError> {
    if options.has("property") && options.has("formatter-property") {
        let message = "Options --property and --formatter-property cannot be specified together.";
        return Err(ToolError::Usage(message.to_owned()));
    }
    if options.has("property") {
        print(
            "Option --property is deprecated and will be removed in a future version. Use --formatter-property instead.\n",
        );
    }
    let mut properties = Properties::new();
    if let Some(path) = options.value("formatter-config")? {
        properties.extend(literal_properties(path)?);
    }
    for (option, key) in [("key-deserializer", "key.deserializer"), ("value-deserializer", "value.deserializer")] {
        properties.extend(options.value(option)?.map(|class| (key.to_owned(), class.to_owned())));
    }
    properties.extend(pairs(&options.values("formatter-property")));
    properties.extend(pairs(&options.values("property")));
    let class = options.value("formatter")?.unwrap_or(formatter::CLASS);
    Formatter::new(class, &properties).ok_or_else(|| ToolError::Usage(class.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage_error(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        match execute(&words) {
            Err(ToolError::Usage(message)) => message,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn incompatible_options_are_rejected() {
        let one = "Exactly one of the following arguments is required: [topic], [include]";
        assert_eq!(usage_error("--bootstrap-server b:1"), one);
        assert_eq!(usage_error("--topic a --include b"), one);
        assert_eq!(usage_error("--include a --partition 0"), "The topic is required when partition is specified.");
        assert_eq!(usage_error("--topic a --offset 1"), "The partition is required when offset is specified.");
        let line = "--bootstrap-server b:1 --topic a";
        let usage_error = |more: &str| usage_error(&format!("{line} {more}"));
        assert!(
            usage_error("--partition 0 --offset soon").starts_with("The provided offset value 'soon' is incorrect.")
        );
        let group = "Options group and partition cannot be specified together.";
        assert_eq!(usage_error("--partition 0 --group g"), group);
        let ids = usage_error("--group g --command-property group.id=h");
        assert!(ids.ends_with("Detected group ids: 'g', 'h'"), "{ids}");
        let reset = usage_error("--from-beginning --command-property auto.offset.reset=latest");
        assert!(reset.starts_with("Can't simultaneously specify --from-beginning"), "{reset}");
        assert_eq!(usage_error("--formatter none.Such"), "none.Such");
    }
}
