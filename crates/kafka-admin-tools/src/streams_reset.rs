//! kafka-streams-application-reset: rewinds the input of a stopped application and deletes its internal topics.

mod members;
mod offsets;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use milena_cli::connect::{self, Connection};
use milena_cli::output::{escape, print, print_error};
use milena_client::Admin;
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, java, read_with, reject_combination};

use crate::consumer_groups::offsets_csv::Plan;
use crate::consumer_groups::reset;
use crate::group_tools;
use crate::streams_topics::{delete_topics, has_internal_name};

const ABOUT: &str = "\
Lets a stopped Kafka Streams application process its input again: resets its offsets and deletes its internal topics.
Output topics and the instances' state directories are left alone; remove the directories yourself.
Nothing can be undone, so start with --dry-run. The id `shop` also matches the internal topics of `shop-eu`.
";

const FLAGS: &[Flag] = &[
    Flag::value("application-id", "REQUIRED: The application.id."),
    Flag::value("bootstrap-server", "The brokers, as host:port. (default: localhost:9092)"),
    Flag::value("by-duration", "Reset to this long ago, such as PT15M."),
    Flag::value("command-config", "A properties file with client configs."),
    Flag::value("config-file", "(DEPRECATED) Use --command-config instead."),
    Flag::switch("dry-run", "Print the steps and change nothing."),
    Flag::switch("force", "Remove members whose sessions have not expired yet. Stop all instances first."),
    Flag::value("from-file", "Reset to the offsets in a file with lines of topic,partition,offset."),
    Flag::switch("help", "Print this help."),
    Flag::list("input-topics", "The topics whose offsets are reset."),
    Flag::list("intermediate-topics", "(DEPRECATED) Topics whose offsets move to the end."),
    Flag::list("internal-topics", "Delete only these of the internal topics."),
    Flag::value("shift-by", "Add this signed number to each offset."),
    Flag::value("to-datetime", "Reset to a time, as YYYY-MM-DDThh:mm:ss.sss. It is in UTC unless a zone follows."),
    Flag::switch("to-earliest", "Reset to the start of each partition. This is the default."),
    Flag::switch("to-latest", "Reset to the end of each partition."),
    Flag::value("to-offset", "Reset to this offset."),
    Flag::switch("version", "Print the Kafka version."),
];

/// The mutually exclusive options that select the new offsets, in the order of Kafka's checks.
const SCENARIOS: [&str; 7] =
    ["to-offset", "to-datetime", "by-duration", "to-earliest", "to-latest", "from-file", "shift-by"];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        if [java::IO_EXCEPTION, java::PARSE_EXCEPTION].contains(&&*exception.class) {
            print_error("ERROR: Resetting offsets failed.\n");
        }
        print_error(&format!("ERROR: {}\n", exception.caught().1));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let about = if arguments.is_empty() { "Missing required option(s) [application-id]" } else { ABOUT };
    let options = read_with(&["application-id"], FLAGS, about, arguments)?;
    group_tools::check_exclusive(&options, &SCENARIOS)?;
    reject_combination(&options, "config-file", &["command-config"])?;
    let id = options.value("application-id")?.unwrap_or_default();
    if options.has("config-file") {
        print(
            "Option --config-file has been deprecated and will be removed in a future version. Use --command-config instead.\n",
        );
    }
    let file = options.value("config-file")?.or(options.value("command-config")?).map(Path::new);
    let servers = options.value("bootstrap-server")?.unwrap_or("localhost:9092");
    let connection =
        Connection::for_tool(("bootstrap.servers", servers), file).map_err(|error| java::config(&error))?;
    connect::run(&connection, async |admin| {
        members::ensure_none(admin, &options, id).await?;
        let listed = admin.list_topics().await?;
        let existing =
            listed.into_iter().filter(|topic| !topic.internal).map(|topic| topic.name).collect::<BTreeSet<_>>();
        let [input, intermediate] = ["input-topics", "intermediate-topics"].map(|name| names(&options, name));
        Application { admin, options: &options, id, input, intermediate, existing }.reset(&connection).await
    })
}

/// The topics of a list option.
fn names<'o>(options: &'o Options, option: &str) -> Vec<&'o str> {
    options.values(option).into_iter().filter(|name| !name.is_empty()).collect()
}

fn print_list(title: &str, topics: &[&str]) {
    print(&format!("{title} [{}]\n", escape(&topics.join(", "))));
}

struct Application<'a> {
    admin: &'a Admin,
    options: &'a Options,
    id: &'a str,
    input: Vec<&'a str>,
    intermediate: Vec<&'a str>,
    /// All topics but the brokers' own.
    existing: BTreeSet<String>,
}

impl Application<'_> {
    async fn reset(&self, connection: &Connection) -> Result<(), ToolError> {
        self.print_request();
        let lacks_input = self.report_missing("input", "Topic: ", &self.input);
        let lacks_intermediate = self.report_missing("intermediate", "Topic:", &self.intermediate);
        self.reset_offsets(connection).await?;
        self.delete_internal_topics().await?;
        if lacks_input || lacks_intermediate { Err(ToolError::Failed(String::new())) } else { Ok(()) }
    }

    fn print_request(&self) {
        if self.options.has("dry-run") {
            print("----Dry run displays the actions which will be performed when running Streams Reset Tool----\n");
        }
        if self.options.has("intermediate-topics") {
            print("WARN: `--intermediate-topics` is deprecated and will be removed in a future release\n");
        }
        if !self.input.is_empty() {
            print_list("Reset-offsets for input topics", &self.input);
        }
        if !self.intermediate.is_empty() {
            print_list("Seek-to-end for intermediate topics", &self.intermediate);
        } else if self.input.is_empty() {
            print("No input or intermediate topics specified. Skipping seek.\n");
        }
    }

    /// Prints the topics that do not exist, and returns whether there are any.
    fn report_missing(&self, kind: &str, label: &str, topics: &[&str]) -> bool {
        let missing = topics.iter().filter(|topic| !self.existing.contains(**topic));
        let lines: String = missing.map(|topic| format!("{label}{}\n", escape(topic))).collect();
        if !lines.is_empty() {
            print(&format!("Following {kind} topics are not found, skipping them\n{lines}"));
        }
        !lines.is_empty()
    }

    fn is_user_topic(&self, topic: &str) -> bool {
        self.input.contains(&topic) || self.intermediate.contains(&topic)
    }

    async fn reset_offsets(&self, connection: &Connection) -> Result<(), ToolError> {
        let mut partitions = Vec::new();
        for topic in self.existing.iter().filter(|topic| self.is_user_topic(topic)) {
            partitions.extend(reset::partitions_of(self.admin, topic).await?);
        }
        if partitions.is_empty() {
            return Ok(());
        }
        let (input, intermediate): (Vec<_>, Vec<_>) =
            partitions.into_iter().partition(|partition| self.input.contains(&&*partition.topic));
        // A consumer looks up the offsets, so that `isolation.level` and `auto.offset.reset` apply. It never joins.
        let settings = connection.properties().filter(|(key, _)| !key.starts_with("group."));
        let builder = milena_kafka_tools::consumer(self.admin.client()).properties(settings)?.group_id(self.id);
        let mut consumer = builder.set("enable.auto.commit", "false")?.build()?;
        let offsets = offsets::plan(&mut consumer, self.options, self.id, &input, &intermediate).await?;
        if !self.options.has("dry-run") {
            // A wrong `--internal-topics` must not leave new offsets with the old state.
            self.internal_topics()?;
            reset::commit(self.admin, &Plan::from([(self.id.to_owned(), offsets)])).await?;
        }
        print("Done.\n");
        Ok(())
    }

    /// The topics to delete.
    fn internal_topics(&self) -> Result<Vec<&str>, JavaException> {
        let mut all: Vec<_> = self.existing.iter().map(String::as_str).collect();
        java::hash_order(&mut all, |topic| topic);
        all.retain(|topic| has_internal_name(self.id, topic) && !self.is_user_topic(topic));
        if !self.options.has("internal-topics") {
            return Ok(all);
        }
        let named = names(self.options, "internal-topics");
        if !named.is_empty() && named.iter().all(|topic| all.contains(topic)) {
            return Ok(named);
        }
        Err(JavaException::argument(
            "Invalid topic specified in the --internal-topics option. Ensure that the topics specified are all internal \
             topics. Do a dry run without the --internal-topics option to see the list of all internal topics that can \
             be deleted.",
        ))
    }

    async fn delete_internal_topics(&self) -> Result<(), ToolError> {
        let topics = self.internal_topics()?;
        let origin = if self.options.has("internal-topics") { "specified" } else { "inferred" };
        print_list(&format!("Deleting {origin} internal topics"), &topics);
        if !self.options.has("dry-run") && !topics.is_empty() {
            let distinct: Vec<_> = topics.into_iter().collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect();
            let failed = delete_topics(self.admin, &distinct).await?;
            for (topic, error) in &failed {
                print_error(&format!("ERROR: deleting topic {topic}\n{}\n", java::exception(error).caught().1));
            }
            if !failed.is_empty() {
                return Err(
                    JavaException::new(java::RUNTIME, "Encountered an error deleting one or more topics").into()
                );
            }
        }
        print("Done.\n");
        Ok(())
    }
}
