//! kafka-get-offsets.

use std::fmt::Write as _;
use std::process::ExitCode;

use milena_cli::output::{print, print_error};
use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_client::{Admin, TopicPattern};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, java, read, require};

use super::with_admin;

const ABOUT: &str = "An interactive shell for getting topic-partition offsets.";

const FLAGS: &[Flag] = &[
    Flag::value("bootstrap-server", "REQUIRED. The server(s) to connect to in the form HOST1:PORT1,HOST2:PORT2."),
    Flag::value("command-config", "Property file containing configs to be passed to Admin Client."),
    Flag::switch("exclude-internal-topics", "By default, internal topics are included."),
    Flag::switch("help", "Print usage information."),
    Flag::value("partitions", "Comma separated list of partition ids to get the offsets for."),
    Flag::value(
        "time",
        "<timestamp> / -1 or latest / -2 or earliest / -3 or max-timestamp / -4 or earliest-local / ...",
    ),
    Flag::value("topic", "The topic to get the offsets for. It also accepts a regular expression."),
    Flag::value("topic-partitions", "topic1:1,topic2:0-3,topic3,topic4:5-,topic5:-3"),
    Flag::switch("version", "Display Kafka version."),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        print_error(&format!("Error occurred: {}\n", exception.message));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read(FLAGS, ABOUT, arguments)?;
    require(&options, &["bootstrap-server"])?;
    if options.has("topic-partitions") && (options.has("topic") || options.has("partitions")) {
        return Err(JavaException::argument("--topic-partitions cannot be used with --topic or --partitions").into());
    }
    let spec = offset_spec(options.value("time")?.unwrap_or("latest"))?;
    let filters = filters(&options)?;
    with_admin(&options, async |admin| offsets(admin, spec, &filters, options.has("exclude-internal-topics")).await)
}

async fn offsets(admin: &Admin, spec: OffsetSpec, filters: &[Filter], exclude_internal: bool) -> Result<(), ToolError> {
    let mut requested = Vec::new();
    for topic in admin.list_topics().await?.into_iter().filter(|topic| !(exclude_internal && topic.internal)) {
        let partitions = (0..).take(topic.partitions);
        let chosen =
            partitions.filter(|partition| filters.iter().any(|filter| filter.accepts(&topic.name, *partition)));
        requested.extend(chosen.map(|partition| (TopicPartition::new(&*topic.name, partition), spec)));
    }
    if requested.is_empty() {
        return Err(JavaException::argument("Could not match any topic-partitions with the specified filters").into());
    }
    let mut lines = Vec::new();
    for (partition, listed) in admin.list_offsets(requested).await {
        match listed {
            Ok(listed) => lines.extend(listed.offset.map(|offset| (partition.to_string(), partition, offset))),
            Err(error) => print_error(&format!(
                "Skip getting offsets for topic-partition {partition} due to error: {}\n",
                java::exception(&error).text()
            )),
        }
    }
    // Sorted as strings, so partition 10 comes before 2.
    lines.sort();
    let mut text = String::new();
    for (_, partition, offset) in lines {
        let _ = writeln!(text, "{}:{}:{offset}", partition.topic, partition.partition);
    }
    print(&text);
    Ok(())
}

fn offset_spec(text: &str) -> Result<OffsetSpec, JavaException> {
    Ok(match text {
        "latest" | "-1" => OffsetSpec::Latest,
        "earliest" | "-2" => OffsetSpec::Earliest,
        "max-timestamp" | "-3" => OffsetSpec::MaxTimestamp,
        "earliest-local" | "-4" => OffsetSpec::EarliestLocal,
        "latest-tiered" | "-5" => OffsetSpec::LatestTiered,
        "earliest-pending-upload" | "-6" => OffsetSpec::EarliestPendingUpload,
        other => OffsetSpec::Timestamp(other.parse().map_err(|_| {
            JavaException::argument(format!(
                "Malformed time argument {other}. Please use -1 or latest / -2 or earliest / -3 or max-timestamp / -4 or \
                 earliest-local / -5 or latest-tiered / -6 or earliest-pending-upload, or a specified long format timestamp"
            ))
        })?),
    })
}

/// A topic pattern and a selection of partitions.
struct Filter {
    topic: Option<TopicPattern>,
    partitions: Partitions,
}

/// A selection of partitions.
#[derive(Debug, PartialEq, Eq)]
enum Partitions {
    All,
    These(Vec<i32>),
    /// Start inclusive, end exclusive.
    Between(i32, i32),
}

impl Filter {
    fn accepts(&self, topic: &str, partition: i32) -> bool {
        let number = match &self.partitions {
            Partitions::All => true,
            Partitions::These(numbers) => numbers.contains(&partition),
            Partitions::Between(from, to) => (*from..*to).contains(&partition),
        };
        number && self.topic.as_ref().is_none_or(|pattern| pattern.is_match(topic))
    }
}

fn filters(options: &Options) -> Result<Vec<Filter>, ToolError> {
    if let Some(list) = options.value("topic-partitions")? {
        return list.split(',').map(rule).collect();
    }
    let numbers = options.value("partitions")?.filter(|text| !text.is_empty());
    let numbers = numbers.map(|text| text.split(',').map(|number| number.parse().ok()).collect::<Option<Vec<i32>>>());
    let partitions = match numbers {
        None => Partitions::All,
        Some(Some(numbers)) => Partitions::These(numbers),
        Some(None) => {
            let message = "--partitions expects a comma separated list of numeric partition ids, but received: ";
            return Err(JavaException::argument(format!(
                "{message}{}",
                options.value("partitions")?.unwrap_or_default()
            ))
            .into());
        }
    };
    let topic = options.value("topic")?.map(java::topic_filter).transpose()?;
    Ok(vec![Filter { topic, partitions }])
}

/// Parses `topic`, `topic:1`, `topic:1-3`, `topic:1-` or `topic:-3`. The topic may be omitted.
fn rule(text: &str) -> Result<Filter, ToolError> {
    let bad = || {
        let message = format!("Invalid rule specification: {text}");
        ToolError::from(JavaException::argument(message))
    };
    let (topic, numbers) = text.split_once(':').unwrap_or((text, ""));
    let topic = if topic.is_empty() { None } else { Some(java::topic_filter(topic)?) };
    let number = |text: &str, absent: i32| if text.is_empty() { Ok(absent) } else { text.parse().map_err(|_| bad()) };
    let partitions = match numbers.split_once('-') {
        None if numbers.is_empty() => Partitions::All,
        None => Partitions::These(vec![number(numbers, 0)?]),
        Some((from, to)) => Partitions::Between(number(from, 0)?, number(to, i32::MAX)?),
    };
    Ok(Filter { topic, partitions })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_names_topics_and_partitions() {
        let partitions = |text: &str| rule(text).map(|filter| filter.partitions).ok();
        assert_eq!(partitions("t"), Some(Partitions::All));
        assert_eq!(partitions("t:1"), Some(Partitions::These(vec![1])));
        assert_eq!(partitions("t:1-3"), Some(Partitions::Between(1, 3)));
        assert_eq!(partitions("t:1-"), Some(Partitions::Between(1, i32::MAX)));
        assert_eq!(partitions(":-3"), Some(Partitions::Between(0, 3)));
        assert_eq!(partitions("t:x"), None);
        let filter = rule("a.*:-3").ok().unwrap();
        assert!(filter.accepts("abc", 2) && !filter.accepts("abc", 3) && !filter.accepts("xabc", 0));
    }

    #[test]
    fn a_time_is_a_word_or_a_number() {
        assert_eq!(offset_spec("earliest"), Ok(OffsetSpec::Earliest));
        assert_eq!(offset_spec("-3"), Ok(OffsetSpec::MaxTimestamp));
        assert_eq!(offset_spec("1000"), Ok(OffsetSpec::Timestamp(1000)));
        assert!(offset_spec("soon").unwrap_err().message.starts_with("Malformed time argument soon. "));
    }
}
