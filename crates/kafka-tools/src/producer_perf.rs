//! kafka-producer-perf-test.

mod stats;

use std::cell::{Cell, RefCell};
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::{Connection, Properties, properties_in, run_client};
use milena_cli::deliveries::{Deliveries, Outcome};
use milena_cli::input::{Sink, text};
use milena_cli::output::{print, print_error};
use milena_cli::perf::Throttle;
use milena_client::{Error, Producer, Record};
use regex_lite::Regex;
use tokio::time::Instant;

use super::argparse4j::{Argument, Kind, ParseExit, Parser, Values};
use super::random::SplittableRandom;
use super::{JavaException, ToolError, java, metrics};
use stats::Stats;

const PARSER: Parser = Parser {
    name: "kafka-producer-perf-test",
    about: "This tool is used to verify the producer performance. To enable transactions, you can specify a transactional id or \
            set a transaction duration using --transaction-duration-ms.",
    arguments: &[
        Argument::new("bootstrap-server", "BOOTSTRAP-SERVER", Kind::Text, "The server(s) to connect to."),
        Argument::new("topic", "TOPIC", Kind::Text, "Produce records to this topic.").required(),
        Argument::new("num-records", "NUM-RECORDS", Kind::Long, "Number of records to produce.").required(),
        Argument::new(
            "payload-delimiter",
            "PAYLOAD-DELIMITER",
            Kind::Text,
            "Delimiter in the payload file. (default: \\n)",
        ),
        Argument::new("throughput", "THROUGHPUT", Kind::Double, "Maximum records/sec; -1 for no limit.").required(),
        Argument::new("producer-props", "PROP-NAME=PROP-VALUE", Kind::Many, "(DEPRECATED) Use --command-property."),
        Argument::new("command-property", "PROP-NAME=PROP-VALUE", Kind::Many, "Properties of the producer."),
        Argument::new("producer.config", "CONFIG-FILE", Kind::Text, "(DEPRECATED) Use --command-config."),
        Argument::new("command-config", "CONFIG-FILE", Kind::Text, "Producer config properties file."),
        Argument::new("print-metrics", "", Kind::Switch, "Print out metrics at the end of the test."),
        Argument::new("transactional-id", "TRANSACTIONAL-ID", Kind::Text, "The transactional id to use."),
        Argument::new("transaction-duration-ms", "TRANSACTION-DURATION", Kind::Long, "Duration of each transaction."),
        Argument::new(
            "warmup-records",
            "WARMUP-RECORDS",
            Kind::Long,
            "Number of records excluded from the steady-state statistics.",
        ),
        Argument::new("reporting-interval", "INTERVAL-MS", Kind::Long, "Milliseconds between reports. (default: 5000)"),
        Argument::new("record-key-range", "KEY-RANGE", Kind::Integer, "Keys are integers in [0, KEY-RANGE)."),
        Argument::new(
            "key-distribution",
            "KEY-DISTRIBUTION",
            Kind::Choice(&["none", "range", "random"]),
            "The distribution of record keys. (default: none)",
        ),
        Argument::new("random-seed", "RANDOM-SEED", Kind::Long, "Seed of keys and payloads. (default: 0)"),
        Argument::new("record-size", "RECORD-SIZE", Kind::Integer, "Record size in bytes."),
        Argument::new("payload-file", "PAYLOAD-FILE", Kind::Text, "File to read the record payloads from."),
        Argument::new("payload-monotonic", "", Kind::Switch, "Payload is a monotonically increasing integer."),
    ],
    one_of: &["record-size", "payload-file", "payload-monotonic"],
};

const DEFAULT_TRANSACTION_MS: i64 = 3000;
/// Timeout for closing the producer, whose records have all completed by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest payload file; all of it is kept in memory.
const MAX_PAYLOAD_BYTES: usize = 1 << 30;
const NO_PAYLOADS: &str = "File does not exist or empty file provided.";

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let values = match PARSER.parse(arguments) {
        Ok(values) => values,
        Err(ParseExit::Invalid(message)) if !arguments.is_empty() => return PARSER.usage_error(&message),
        Err(exit) => {
            PARSER.print_help();
            return if arguments.is_empty() || exit != ParseExit::Help { ExitCode::SUCCESS } else { ExitCode::FAILURE };
        }
    };
    let test = match Test::new(&values) {
        Ok(test) => test,
        Err(ToolError::Usage(message)) => return PARSER.usage_error(&message),
        Err(other) => return java::uncaught(other),
    };
    test.run().map_or_else(java::uncaught, |()| ExitCode::SUCCESS)
}

/// The parameters of the test.
struct Test {
    topic: String,
    records: u64,
    warmup: u64,
    throughput: f64,
    interval: Duration,
    payloads: Payloads,
    keys: Keys,
    seed: i64,
    properties: Properties,
    /// The duration of each transaction, or `None` without transactions.
    transactions: Option<Duration>,
    print_metrics: bool,
}

/// The source of record values.
enum Payloads {
    /// This many random letters.
    Random(usize),
    /// A random choice among these.
    Given(Vec<String>),
    /// The record's number.
    Monotonic,
}

/// The key distribution.
enum Keys {
    None,
    /// Numbers below this bound, round-robin.
    Range(i32),
    /// Random numbers below this bound.
    Random(i32),
}

impl Test {
    fn new(values: &Values) -> Result<Self, ToolError> {
        let invalid = |message: &str| ToolError::Usage(message.to_owned());
        let records: i64 = values.number("num-records").unwrap_or_default();
        let warmup: i64 = values.number("warmup-records").unwrap_or_default();
        let positive = |name: &str| match values.number::<i64>(name) {
            Some(number) if number <= 0 => Err(ToolError::Usage(format!("--{name} should be greater than zero."))),
            other => Ok(other),
        };
        positive("num-records")?;
        if warmup >= records {
            let message = "The value for --warmup-records must be strictly fewer than the number of records in the test, \
                           --num-records.";
            return Err(invalid(message));
        }
        positive("record-size")?;
        let sources = ["bootstrap-server", "command-property", "producer-props", "producer.config", "command-config"];
        if !sources.iter().any(|name| values.has(name)) {
            return Err(invalid(
                "At least one of --bootstrap-server, --command-property, --producer-props, --producer.config or \
                 --command-config must be specified.",
            ));
        }
        for (new, old) in [("command-property", "producer-props"), ("command-config", "producer.config")] {
            if values.has(new) && values.has(old) {
                return Err(invalid(&format!("--{new} and --{old} cannot be specified together.")));
            }
        }
        let duration = positive("transaction-duration-ms")?;
        let interval = positive("reporting-interval")?.unwrap_or(5000);
        positive("record-key-range")?;
        let keys = keys(values.get("key-distribution").unwrap_or("none"), values.number("record-key-range"))?;
        let payloads = payloads(values)?;
        for (old, new) in [("producer-props", "command-property"), ("producer.config", "command-config")] {
            if values.has(old) {
                print(&format!(
                    "Option --{old} has been deprecated and will be removed in a future version. Use --{new} instead.\n"
                ));
            }
        }
        let mut properties = properties(values)?;
        let has_id = properties.iter().any(|(key, _)| key == "transactional.id");
        let given_id = values.get("transactional-id").map(str::to_owned);
        let transactional = has_id || given_id.is_some() || duration.is_some();
        let random = || format!("performance-producer-{}", java::random_uuid());
        if let Some(id) = given_id.or_else(|| (transactional && !has_id).then(random)) {
            properties.push(("transactional.id".to_owned(), id));
        }
        let millis = |ms: i64| Duration::from_millis(ms.unsigned_abs());
        Ok(Self {
            topic: values.get("topic").unwrap_or_default().to_owned(),
            records: records.unsigned_abs(),
            warmup: warmup.try_into().unwrap_or(0),
            throughput: values.number("throughput").unwrap_or(-1.0),
            interval: millis(interval),
            payloads,
            keys,
            seed: values.number("random-seed").unwrap_or_default(),
            properties,
            transactions: transactional.then(|| millis(duration.unwrap_or(DEFAULT_TRANSACTION_MS))),
            print_metrics: values.has("print-metrics"),
        })
    }

    fn run(&self) -> Result<(), ToolError> {
        let connection = Connection::from_properties("perf-producer-client", self.properties.clone())
            .map_err(|error| java::config(&error))?;
        run_client(&connection, async |client| {
            let producer = client.producer().properties(connection.properties())?.build()?;
            if self.warmup > 0 {
                print(&format!(
                    "Warmup first {} records. Steady state results will print after the complete test summary.\n",
                    self.warmup
                ));
            }
            let all = RefCell::new(Stats::new(self.interval, false));
            let run = Run { test: self, producer: &producer, all, steady: RefCell::default(), failed: Cell::new(0) };
            run.send_all().await?;
            producer.close(CLOSE_TIMEOUT).await;
            run.all.borrow().print_total();
            if let Some(steady) = &*run.steady.borrow() {
                steady.print_total();
            }
            if self.print_metrics {
                let (sent, failed) = (run.all.borrow().records(), run.failed.get());
                print(&metrics::text(&[
                    ("producer-metrics:record-error-total:{}", failed),
                    ("producer-metrics:record-send-total:{}", sent),
                ]));
            }
            Ok(())
        })
    }
}

fn keys(distribution: &str, range: Option<i32>) -> Result<Keys, ToolError> {
    match (distribution, range) {
        ("none", None) => Ok(Keys::None),
        ("none", Some(_)) => Err(ToolError::Usage(
            "--key-distribution must be 'range' or 'random' when --record-key-range is specified.".to_owned(),
        )),
        ("range", Some(range)) => Ok(Keys::Range(range)),
        (_, Some(range)) => Ok(Keys::Random(range)),
        (_, None) => Err(ToolError::Usage(
            "--record-key-range is required when --key-distribution is 'range' or 'random'.".to_owned(),
        )),
    }
}

fn payloads(values: &Values) -> Result<Payloads, ToolError> {
    if let Some(size) = values.number("record-size") {
        return Ok(Payloads::Random(size));
    }
    let Some(file) = values.get("payload-file") else { return Ok(Payloads::Monotonic) };
    let path = std::path::absolute(file).unwrap_or_else(|_| Path::new(file).to_owned());
    print(&format!("Reading payloads from: {}\n", path.display()));
    let delimiter = values.get("payload-delimiter").filter(|text| !["\\n", "\n"].contains(text)).unwrap_or("\r?\n");
    let payloads = split(&payload_text(Path::new(file))?, delimiter)?;
    if payloads.is_empty() {
        return Err(JavaException::argument(NO_PAYLOADS).into());
    }
    print(&format!("Number of records read: {}\n", payloads.len()));
    Ok(Payloads::Given(payloads))
}

/// The text of the payload file, in which invalid UTF-8 is replaced.
fn payload_text(path: &Path) -> Result<String, JavaException> {
    match text::read_bytes(path, MAX_PAYLOAD_BYTES).and_then(|bytes| text::decode(&bytes)) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(JavaException::argument(NO_PAYLOADS)),
        Err(error) => Err(JavaException::new(java::IO_EXCEPTION, format!("{}: {error}", text::name(path)))),
    }
}

/// Splits like Java's `Scanner`: a leading or trailing delimiter yields no empty token.
fn split(text: &str, delimiter: &str) -> Result<Vec<String>, JavaException> {
    let pattern = Regex::new(delimiter)
        .map_err(|error| JavaException::new("java.util.regex.PatternSyntaxException", error.to_string()))?;
    let mut parts: Vec<&str> = pattern.split(text).collect();
    if parts.len() > 1 && parts.first().is_some_and(|part| part.is_empty()) {
        parts.remove(0);
    }
    if parts.last().is_some_and(|part| part.is_empty()) {
        parts.pop();
    }
    Ok(parts.into_iter().map(str::to_owned).collect())
}

/// The producer configs from a file and the command line.
fn properties(values: &Values) -> Result<Properties, ToolError> {
    let mut properties = Properties::new();
    if let Some(file) = values.get("command-config").or_else(|| values.get("producer.config")) {
        properties = properties_in(Path::new(file)).map_err(|error| java::config(&error))?;
    }
    for text in values.all("command-property").into_iter().chain(values.all("producer-props")) {
        match text.split('=').collect::<Vec<_>>()[..] {
            [key, value] if !value.is_empty() => properties.push((key.to_owned(), value.to_owned())),
            _ => return Err(JavaException::argument(format!("Invalid property: {text}")).into()),
        }
    }
    let server = values.get("bootstrap-server").map(|servers| ("bootstrap.servers".to_owned(), servers.to_owned()));
    properties.extend(server);
    Ok(properties)
}

/// An in-flight record: its send time, its size, and whether it was sent after the warmup.
#[derive(Debug, Clone, Copy)]
struct Sent {
    at: Instant,
    bytes: u64,
    steady: bool,
}

/// The state of one test run.
struct Run<'r> {
    test: &'r Test,
    producer: &'r Producer,
    all: RefCell<Stats>,
    steady: RefCell<Option<Stats>>,
    failed: Cell<u64>,
}

impl Run<'_> {
    /// Sends all records and waits for their outcomes.
    async fn send_all(&self) -> Result<(), ToolError> {
        let deliveries = Deliveries::default();
        let mut on_delivery = |sent, outcome| self.on_delivery(sent, outcome);
        let outcome = deliveries.during(self.send(&deliveries), &mut on_delivery).await;
        deliveries.flush(self.producer, &mut on_delivery).await;
        outcome
    }

    async fn send(&self, deliveries: &Deliveries<Sent>) -> Result<(), ToolError> {
        let test = self.test;
        let mut random = SplittableRandom::new(test.seed);
        let throttle = Throttle::new(test.throughput);
        let (mut payload, mut key) = (Vec::new(), String::new());
        let mut sink = Sink::Producer(self.producer.clone());
        let mut begun = None;
        for number in 0..test.records {
            test.payloads.next(&mut random, number, &mut payload);
            if let (Some(_), None) = (test.transactions, begun) {
                sink = Sink::Transaction(self.producer.begin().await?);
                begun = Some(Instant::now());
            }
            let mut record = Record::to(&test.topic).value(&payload);
            if test.keys.next(&mut random, number, &mut key) {
                record = record.key(&key);
            }
            let at = Instant::now();
            if test.warmup > 0 && number == test.warmup {
                self.steady.replace(Some(Stats::new(test.interval, true)));
                self.all.borrow_mut().reports = false;
            }
            let steady = test.warmup > 0 && number >= test.warmup;
            match sink.send(&record).await {
                Ok(delivery) => deliveries.add(delivery, Sent { at, bytes: payload.len() as u64, steady }),
                Err(error) => self.failed(&error),
            }
            if begun.is_some_and(|begun| Some(at - begun) >= test.transactions) {
                commit(std::mem::replace(&mut sink, Sink::Producer(self.producer.clone()))).await?;
                begun = None;
            }
            throttle.wait(number + 1).await;
        }
        commit(sink).await
    }

    fn on_delivery(&self, sent: Sent, outcome: Outcome) {
        if let Err(error) = outcome {
            return self.failed(&error);
        }
        self.all.borrow_mut().add(sent.at, sent.bytes);
        if let Some(steady) = self.steady.borrow_mut().as_mut().filter(|_| sent.steady) {
            steady.add(sent.at, sent.bytes);
        }
    }

    /// Counts and logs a failed record like Kafka's callback. The test continues.
    fn failed(&self, error: &Error) {
        self.failed.set(self.failed.get() + 1);
        print_error(&format!("{}\n", java::send_error(error, &self.test.topic).text()));
    }
}

/// Commits the transaction, if there is one.
async fn commit(sink: Sink) -> Result<(), ToolError> {
    match sink {
        Sink::Transaction(transaction) => Ok(transaction.commit().await?),
        Sink::Producer(_) => Ok(()),
    }
}

impl Payloads {
    fn next(&self, random: &mut SplittableRandom, number: u64, payload: &mut Vec<u8>) {
        payload.clear();
        match self {
            Self::Random(size) => payload.extend((0..*size).map(|_| b'A' + random.below(26) as u8)),
            Self::Given(payloads) => {
                let index = random.below(i32::try_from(payloads.len()).unwrap_or(i32::MAX));
                payload.extend_from_slice(payloads[index as usize].as_bytes());
            }
            Self::Monotonic => payload.extend_from_slice(number.to_string().as_bytes()),
        }
    }
}

impl Keys {
    /// Writes the next key to `key`. Returns false if records have no keys.
    fn next(&self, random: &mut SplittableRandom, number: u64, key: &mut String) -> bool {
        let drawn = match *self {
            Self::None => return false,
            Self::Range(range) => number % u64::from(range.unsigned_abs()),
            Self::Random(range) => u64::from(random.below(range).unsigned_abs()),
        };
        *key = drawn.to_string();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test(line: &str) -> Result<Test, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let values = PARSER.parse(&words).map_err(|exit| format!("{exit:?}"))?;
        Test::new(&values).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn invalid_and_conflicting_options_are_rejected() {
        let error = |more: &str| test(&format!("--topic t --num-records 10 --throughput -1 {more}")).err().unwrap();
        assert!(error("--record-size 1").contains("At least one of --bootstrap-server"));
        let error = |more: &str| error(&format!("--bootstrap-server b:1 {more}"));
        assert!(error("--record-size 0").contains("--record-size should be greater than zero."));
        assert!(error("--record-size 1 --warmup-records 10").contains("must be strictly fewer"));
        assert!(error("--record-size 1 --key-distribution range").contains("--record-key-range is required"));
        assert!(error("--record-size 1 --record-key-range 2").contains("must be 'range' or 'random'"));
        assert!(error("--record-size 1 --command-property a").contains("Invalid property: a"));
        assert!(error("--record-size 1 --command-property a=b --producer-props c=d").contains("cannot be specified"));
    }

    #[test]
    fn any_transaction_option_enables_transactions() {
        let line = "--topic t --num-records 1 --throughput 1 --payload-monotonic --bootstrap-server b:1";
        let of = |more: &str| test(&format!("{line}{more}")).unwrap();
        let id =
            |test: &Test| test.properties.iter().rfind(|(key, _)| key == "transactional.id").map(|(_, id)| id.clone());
        assert_eq!((of("").transactions, id(&of(""))), (None, None));
        let timed = of(" --transaction-duration-ms 7");
        assert_eq!(timed.transactions, Some(Duration::from_millis(7)));
        assert!(id(&timed).unwrap().starts_with("performance-producer-"));
        let named = of(" --command-property transactional.id=a --transactional-id b");
        assert_eq!((named.transactions, id(&named)), (Some(Duration::from_millis(3000)), Some("b".to_owned())));
    }

    #[test]
    fn a_payload_file_is_split_like_javas_scanner() {
        assert_eq!(split("a\n\nb\n", "\n").unwrap(), ["a", "", "b"]);
        assert_eq!(split("\na", "\n").unwrap(), ["a"]);
        assert_eq!(split("a1b22c", "[0-9]+").unwrap(), ["a", "b", "c"]);
    }
}
