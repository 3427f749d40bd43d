//! kafka-delete-records.

use std::collections::BTreeMap;
use std::process::ExitCode;

use milena_cli::output::{print, print_error};
use milena_client::admin::TopicPartition;
use milena_kafka_tools::jopt_simple::Flag;
use milena_kafka_tools::{JavaException, ToolError, end, java, read, require};

use super::json::JsonFile;
use super::with_admin;

const ABOUT: &str = "This tool helps to delete records of the given partitions down to the specified offset.";

const FLAGS: &[Flag] = &[
    Flag::value("bootstrap-server", "REQUIRED: The server to connect to."),
    Flag::value("command-config", "A property file containing configs to be passed to Admin Client."),
    Flag::switch("help", "Print usage information."),
    Flag::value(
        "offset-json-file",
        "REQUIRED: {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1, \"offset\": 1}], \"version\":1}",
    ),
    Flag::switch("version", "Display Kafka version."),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        print_error(&format!("{}\n{}\n", exception.message, exception.text()));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read(FLAGS, ABOUT, arguments)?;
    require(&options, &["bootstrap-server", "offset-json-file"])?;
    let file = options.value("offset-json-file")?.unwrap_or_default();
    let offsets = parse(&JsonFile::read(file)?)?;
    with_admin(&options, async |admin| {
        print("Executing records delete operation\n");
        let outcomes = admin.delete_records(offsets).await;
        print("Records delete operation completed:\n");
        for (partition, outcome) in outcomes {
            match outcome {
                Ok(start) => print(&format!("partition: {partition}\tlow_watermark: {start}\n")),
                Err(error) => print(&format!("partition: {partition}\terror: {}\n", java::exception(&error).text())),
            }
        }
        Ok(())
    })
}

fn parse(file: &JsonFile) -> Result<Vec<(TopicPartition, i64)>, JavaException> {
    let root = file.root(|_| "The input string is not a valid JSON".to_owned())?;
    let object = root.object()?;
    object.check_version()?;
    let partitions = object.get("partitions");
    let partitions = partitions.ok_or_else(|| root.error(java::TOOL_OPERATION, "Missing partitions field"))?;
    let mut offsets = BTreeMap::new();
    let (mut duplicates, mut first_duplicate) = (Vec::new(), None);
    for entry in partitions.array()? {
        let fields = entry.object()?;
        let partition = TopicPartition::new(fields.require("topic")?.text()?, fields.require("partition")?.int()?);
        if offsets.insert(partition.clone(), fields.require("offset")?.long()?).is_some() {
            duplicates.push(partition.to_string());
            first_duplicate.get_or_insert(entry);
        }
    }
    let Some(entry) = first_duplicate else { return Ok(offsets.into_iter().collect()) };
    let message = format!("Offset json file contains duplicate topic partitions: {}", duplicates.join(","));
    Err(entry.error(java::ADMIN_COMMAND_FAILED, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_names_offsets_of_partitions() {
        let parse = |text| parse(&JsonFile::of(text));
        let parsed = parse(r#"{"partitions":[{"topic":"a","partition":1,"offset":7}],"version":1}"#);
        assert_eq!(parsed, Ok(vec![(TopicPartition::new("a", 1), 7)]));
        let message = |text| parse(text).unwrap_err().message;
        assert_eq!(message("nothing"), "The input string is not a valid JSON");
        assert_eq!(message(r#"{"version":2}"#), "Not supported version field value 2");
        assert_eq!(message("{}"), "Missing partitions field");
        assert_eq!(message(r#"{"partitions":{}}"#), "Expected JSON array, received {}");
        let duplicates =
            r#"{"partitions":[{"topic":"a","partition":1,"offset":7},{"topic":"a","partition":1,"offset":8}]}"#;
        assert_eq!(message(duplicates), "Offset json file contains duplicate topic partitions: a-1");
    }
}
