//! kafka-consumer-perf-test.

mod dates;
pub(crate) mod share;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use java::fixed;
use milena_cli::connect::{Connection, Properties, run_client};
use milena_cli::output::{print, print_error};
use milena_client::{Consumer, ConsumerRecord, RebalanceListener, SeekTo, TopicPartition};
use parking_lot::Mutex;

use super::jopt_simple::{Flag, Options};
use super::{
    JavaException, ToolError, end, java, metrics, now_ms, one_of, properties, read_with, reject_combination,
    report_message, require,
};
use dates::DateFormat;

const ABOUT: &str = "This tool is used to verify the consumer performance.";

const FLAGS: &[Flag] = &[
    Flag::value("bootstrap-server", "REQUIRED: The server(s) to connect to."),
    Flag::value("command-config", "Config properties file."),
    Flag::value("command-property", "Consumer config properties in the form key=value."),
    Flag::value("consumer.config", "(DEPRECATED) Use --command-config instead."),
    Flag::value("date-format", "The date format, as in java.text.SimpleDateFormat. (default: yyyy-MM-dd HH:mm:ss:SSS)"),
    Flag::value("fetch-size", "The maximum amount of data to fetch from a partition per request. (default: 1048576)"),
    Flag::switch(
        "from-latest",
        "Start with the latest record rather than the earliest, without an established offset.",
    ),
    Flag::value("group", "The group id to consume on. (default: perf-consumer-<random>)"),
    Flag::switch("help", "Print usage information."),
    Flag::switch("hide-header", "Skip printing the header for the stats."),
    Flag::value("include", "Regular expression specifying list of topics to include for consumption."),
    Flag::value("messages", "(DEPRECATED) Use --num-records instead."),
    Flag::value("num-records", "REQUIRED: The number of records to consume."),
    Flag::switch("print-metrics", "Print out the metrics."),
    Flag::value("reporting-interval", "Milliseconds between two lines of detailed stats. (default: 5000)"),
    Flag::switch("show-detailed-stats", "Report stats for each reporting interval."),
    Flag::value("socket-buffer-size", "The size of the tcp RECV size. (default: 2097152)"),
    Flag::optional("timeout", "The maximum milliseconds between returned records. (default: 10000)"),
    Flag::value("topic", "The topic to consume from."),
    Flag::switch("version", "Display Kafka version."),
];

const MIB: f64 = 1024.0 * 1024.0;
/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for committing offsets and leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, report_message)
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read_with(&[], FLAGS, ABOUT, arguments)?;
    require(&options, &["bootstrap-server"])?;
    one_of(&options, ["topic", "include"])?;
    check_deprecated(&options)?;
    let detailed = options.has("show-detailed-stats");
    if !options.has("hide-header") {
        let first = if detailed { "time, threadId" } else { "start.time, end.time" };
        print(&format!(
            "{first}, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, \
             fetch.MB.sec, fetch.nMsg.sec\n"
        ));
    }
    let group = format!("perf-consumer-{}", fastrand::u32(..100_000));
    let mut settings = consumer_properties(&options, &group, "max.partition.fetch.bytes")?;
    let reset = if options.has("from-latest") { "latest" } else { "earliest" };
    settings.push(("auto.offset.reset".to_owned(), reset.to_owned()));
    let connection =
        Connection::from_properties("perf-consumer-client", settings).map_err(|error| java::config(&error))?;
    let test = Test::new(&options)?;
    run_client(&connection, async |client| {
        let consumer = crate::consumer(client).properties(connection.properties())?.build()?;
        test.run(consumer, detailed, options.has("print-metrics")).await
    })
}

/// Checks the options that have a deprecated name too.
fn check_deprecated(options: &Options) -> Result<(), ToolError> {
    one_of(options, ["messages", "num-records"])?;
    reject_combination(options, "consumer.config", &["command-config"])?;
    for (old, new) in [("messages", "num-records"), ("consumer.config", "command-config")] {
        if options.has(old) {
            print(&format!("Warning: --{old} is deprecated. Use --{new} instead.\n"));
        }
    }
    Ok(())
}

/// The consumer configs. Options override properties, and `--fetch-size` sets `fetch_size_key`.
fn consumer_properties(options: &Options, default_group: &str, fetch_size_key: &str) -> Result<Properties, ToolError> {
    let mut properties = properties(options, &["command-config", "consumer.config"], &["command-property"])?;
    let number = |name, default: i32| Ok::<_, ToolError>(options.number(name)?.unwrap_or(default).to_string());
    let given = [
        ("bootstrap.servers", options.value("bootstrap-server")?.unwrap_or_default().to_owned()),
        ("group.id", options.value("group")?.unwrap_or(default_group).to_owned()),
        ("receive.buffer.bytes", number("socket-buffer-size", 2 << 20)?),
        (fetch_size_key, number("fetch-size", 1 << 20)?),
        ("check.crcs", "false".to_owned()),
    ];
    properties.extend(given.map(|(key, value)| (key.to_owned(), value)));
    Ok(properties)
}

/// The parameters of the test.
struct Test {
    topic: Option<String>,
    include: Option<String>,
    records: i64,
    /// Maximum time between two polls that return records, in ms.
    timeout: i64,
    /// Time between two reports, in ms.
    interval: i64,
    dates: DateFormat,
}

/// The number of consumed records, and the bytes of their keys and values.
#[derive(Debug, Clone, Copy, Default)]
struct Read {
    records: i64,
    bytes: i64,
}

impl Read {
    fn count(&mut self, record: &ConsumerRecord<'_>) {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, |bytes| bytes.len() as i64);
        self.records += 1;
        self.bytes += length(record.key) + length(record.value);
    }

    fn print_metrics(self, group: &str, client_id: &str) {
        let name = |metric: &str| format!("{group}:{metric}:{{client-id={client_id}}}");
        let (bytes, records) = (name("bytes-consumed-total"), name("records-consumed-total"));
        print(&metrics::text(&[(&bytes, self.bytes.unsigned_abs()), (&records, self.records.unsigned_abs())]));
    }

    fn mib(self) -> f64 {
        self.bytes as f64 / MIB
    }

    fn since(self, before: Self) -> Self {
        Self { records: self.records - before.records, bytes: self.bytes - before.bytes }
    }
}

impl Test {
    fn new(options: &Options) -> Result<Self, ToolError> {
        let text = |name| Ok::<_, ToolError>(options.value(name)?.map(str::to_owned));
        let records = options.number("messages")?.or(options.number("num-records")?).unwrap_or_default();
        let timeout = options.number("timeout")?.unwrap_or(10_000);
        let interval = options.number("reporting-interval")?.unwrap_or(5000);
        if interval <= 0 {
            return Err(JavaException::argument("Reporting interval must be greater than 0.").into());
        }
        let dates = DateFormat::new(options.value("date-format")?.unwrap_or("yyyy-MM-dd HH:mm:ss:SSS"))?;
        let (topic, include) = (text("topic")?, text("include")?);
        Ok(Self { topic, include, records, timeout, interval, dates })
    }

    async fn run(&self, mut consumer: Consumer, detailed: bool, print_metrics: bool) -> Result<(), ToolError> {
        let start = now_ms();
        let joins = Joins::new(start);
        consumer.on_rebalance(joins.clone());
        match (&self.topic, &self.include) {
            (None, Some(pattern)) => consumer.subscribe_pattern(pattern)?,
            (topic, _) => consumer.subscribe(topic)?,
        }
        let read = self.read(&mut consumer, &joins, detailed).await?;
        let stopped = now_ms();
        if let Err(error) = consumer.close(CLOSE_TIMEOUT).await {
            print_error(&format!("ERROR {}\n", java::send_error(&error, "").text()));
        }
        if !detailed {
            let (elapsed, joining) = (stopped - start, joins.millis());
            let rates = rates(read, elapsed, elapsed - joining);
            let (start, stopped) = (self.dates.format(start), self.dates.format(stopped));
            print(&format!("{start}, {stopped}, {}", line(read, rates, joining, elapsed - joining)));
        }
        if print_metrics {
            read.print_metrics("consumer-fetch-manager-metrics", "perf-consumer-client");
        }
        Ok(())
    }

    /// Consumes until the record count is reached or no records arrive within the timeout.
    async fn read(&self, consumer: &mut Consumer, joins: &Joins, detailed: bool) -> Result<Read, ToolError> {
        let mut now = now_ms();
        let (mut consumed, mut reported) = (now, (now, Read::default()));
        let mut joining = None;
        let mut read = Read::default();
        while read.records < self.records && now - consumed <= self.timeout {
            let records = match consumer.poll(POLL_TIMEOUT).await {
                Err(error) if error.is_retriable() => None,
                other => other.map_err(|error| java::send_error(&error, ""))?,
            };
            now = now_ms();
            let Some(records) = records else { continue };
            consumed = now;
            for record in records.iter() {
                read.count(&record);
                let elapsed = now - reported.0;
                if elapsed >= self.interval {
                    if detailed {
                        // Only the first line includes the rebalance time.
                        let joining = joining.unwrap_or_else(|| joins.millis());
                        let window = read.since(reported.1);
                        let mut rates = rates(window, elapsed, elapsed - joining);
                        if elapsed <= joining {
                            rates[2..].fill(0.0);
                        }
                        let time = self.dates.format(now);
                        print(&format!("{time}, 0, {}", line(read, rates, joining, elapsed - joining)));
                    }
                    (joining, reported) = (Some(0), (now, read));
                }
            }
        }
        self.warn_if_incomplete(read);
        Ok(read)
    }

    fn warn_if_incomplete(&self, read: Read) {
        if read.records < self.records {
            print(&format!(
                "WARNING: Exiting before consuming the expected number of records: timeout ({} ms) exceeded. You can use \
                 the --timeout option to increase the timeout.\n",
                self.timeout
            ));
        }
    }
}

/// MB/s and records/s, first over the elapsed time and then over the fetch time.
fn rates(read: Read, elapsed: i64, fetching: i64) -> [f64; 4] {
    let seconds = |ms: i64| ms as f64 / 1000.0;
    let (mib, records) = (read.mib(), read.records as f64);
    [mib / seconds(elapsed), records / seconds(elapsed), mib / seconds(fetching), records / seconds(fetching)]
}

fn line(read: Read, rates: [f64; 4], joining: i64, fetching: i64) -> String {
    let [mib, records, fetched_mib, fetched_records] = rates.map(|rate| fixed(rate, 4));
    let (read_mib, count) = (fixed(read.mib(), 4), read.records);
    format!("{read_mib}, {mib}, {count}, {records}, {joining}, {fetching}, {fetched_mib}, {fetched_records}\n")
}

/// Measures the time spent without assigned partitions.
#[derive(Debug, Clone)]
struct Joins(Arc<Mutex<Joining>>);

#[derive(Debug)]
struct Joining {
    /// When the assignment last became empty.
    since: i64,
    millis: i64,
    partitions: Vec<TopicPartition>,
}

impl Joins {
    fn new(since: i64) -> Self {
        Self(Arc::new(Mutex::new(Joining { since, millis: 0, partitions: Vec::new() })))
    }

    fn millis(&self) -> i64 {
        self.0.lock().millis
    }

    fn remove(&self, partitions: &[TopicPartition]) {
        let mut joining = self.0.lock();
        joining.partitions.retain(|partition| !partitions.contains(partition));
        if joining.partitions.is_empty() {
            joining.since = now_ms();
        }
    }
}

impl RebalanceListener for Joins {
    fn assigned(&mut self, partitions: &[TopicPartition]) -> Vec<(TopicPartition, SeekTo)> {
        let mut joining = self.0.lock();
        if joining.partitions.is_empty() {
            joining.millis += now_ms() - joining.since;
        }
        joining.partitions.extend_from_slice(partitions);
        Vec::new()
    }

    fn revoked(
        &mut self,
        partitions: &[TopicPartition],
    ) -> Vec<(TopicPartition, milena_client::admin::CommittedOffset)> {
        self.remove(partitions);
        Vec::new()
    }

    fn lost(&mut self, partitions: &[TopicPartition]) {
        self.remove(partitions);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        match execute(&words) {
            Err(ToolError::Usage(message)) => message,
            Err(ToolError::Exception(exception)) => exception.message,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn missing_and_conflicting_options_are_rejected() {
        assert_eq!(error("--topic t"), "Missing required argument \"[bootstrap-server]\"");
        let error = |more: &str| error(&format!("--hide-header --bootstrap-server b:1 {more}"));
        let one = |names: &str| format!("Exactly one of the following arguments is required: {names}");
        assert_eq!(error("--num-records 1"), one("[topic], [include]"));
        assert_eq!(error("--topic t"), one("[messages], [num-records]"));
        assert_eq!(error("--topic t --num-records 1 --messages 1"), one("[messages], [num-records]"));
        let both = "Option \"[consumer.config]\" can't be used with option \"[command-config]\"";
        assert_eq!(error("--topic t --num-records 1 --consumer.config a --command-config b"), both);
        let interval = "--topic t --num-records 1 --reporting-interval";
        assert_eq!(error(&format!("{interval} 0")), "Reporting interval must be greater than 0.");
        assert_eq!(error(&format!("{interval} x")), "Cannot parse argument 'x' of option reporting-interval");
    }

    #[test]
    fn a_zero_fetch_time_is_printed_as_in_java() {
        let read = Read { records: 10, bytes: 1 << 20 };
        assert_eq!(
            line(read, rates(read, 2000, 1000), 1000, 1000),
            "1.0000, 0.5000, 10, 5.0000, 1000, 1000, 1.0000, 10.0000\n"
        );
        let infinite = line(read, rates(read, 2000, 0), 2000, 0);
        assert!(infinite.ends_with(", 2000, 0, Infinity, Infinity\n"), "{infinite}");
    }
}
