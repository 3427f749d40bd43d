//! kafka-console-producer.

use std::io::{IsTerminal, stdin, stdout};
use std::process::ExitCode;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use milena_cli::connect::{Connection, Properties, run_client};
use milena_cli::deliveries::{Deliveries, Outcome};
use milena_cli::input::lines::Layout;
use milena_cli::input::text::{self, LineReader, Mode};
use milena_cli::input::{InputRecord, Sink, max_request_size};
use milena_cli::output::{print, print_error};
use milena_cli::signal::Signal;
use milena_client::{Error, Producer};

use super::jopt_simple::{Flag, Options};
use super::line_reader;
use super::{JavaException, ToolError, check_servers, end, java, literal_properties, properties, read_with, require};

const ABOUT: &str = "This tool helps to read data from standard input and publish it to Kafka.";

const FLAGS: &[Flag] = &[
    Flag::value("batch-size", "The batch size in bytes. (default: 16384)"),
    Flag::value("bootstrap-server", "REQUIRED: The server(s) to connect to, HOST1:PORT1,HOST2:PORT2."),
    Flag::value("command-config", "Producer config properties file."),
    Flag::value("command-property", "Producer config properties in the form key=value."),
    Flag::optional("compression-codec", "none, gzip, snappy, lz4 or zstd; gzip without a value."),
    Flag::switch("help", "Print usage information."),
    Flag::value("line-reader", "The class that reads lines. (default: org.apache.kafka.tools.LineMessageReader)"),
    Flag::value("max-block-ms", "How long a send may block. (default: 60000)"),
    Flag::value("max-memory-bytes", "buffer.memory of the producer. (default: 33554432)"),
    Flag::value("max-partition-memory-bytes", "(Deprecated) Use --batch-size instead."),
    Flag::value("message-send-max-retries", "retries of the producer. (default: 3)"),
    Flag::value("metadata-expiry-ms", "metadata.max.age.ms of the producer. (default: 300000)"),
    Flag::value("producer-property", "(DEPRECATED) Use --command-property instead."),
    Flag::value("producer.config", "(DEPRECATED) Use --command-config instead."),
    Flag::value("property", "(DEPRECATED) Use --reader-property instead."),
    Flag::value("reader-config", "Config properties file for the message reader."),
    Flag::value(
        "reader-property",
        "parse.key=false, parse.headers=false, ignore.error=false, key.separator=\\t, headers.delimiter=\\t, \
         headers.separator=,, headers.key.separator=:, null.marker=",
    ),
    Flag::value("request-required-acks", "The required acks of the producer requests. (default: -1)"),
    Flag::value("request-timeout-ms", "The ack timeout of the producer requests. (default: 1500)"),
    Flag::value("retry-backoff-ms", "retry.backoff.ms of the producer. (default: 100)"),
    Flag::value("socket-buffer-size", "send.buffer.bytes of the producer. (default: 102400)"),
    Flag::switch("sync", "Send one record at a time, as they arrive."),
    Flag::value("timeout", "linger.ms of the producer. (default: 1000)"),
    Flag::value("topic", "REQUIRED: The topic name to produce messages to."),
    Flag::switch("version", "Display Kafka version."),
];

/// Timeout for closing the producer, whose records have all completed by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Each option, the producer config that it sets, and the default if neither is given.
const SETTINGS: [(&str, &str, &str); 11] = [
    ("timeout", "linger.ms", "1000"),
    ("request-required-acks", "acks", "-1"),
    ("request-timeout-ms", "request.timeout.ms", "1500"),
    ("message-send-max-retries", "retries", "3"),
    ("retry-backoff-ms", "retry.backoff.ms", "100"),
    ("socket-buffer-size", "send.buffer.bytes", "102400"),
    ("max-memory-bytes", "buffer.memory", "33554432"),
    ("batch-size", "batch.size", "16384"),
    ("max-partition-memory-bytes", "batch.size", "16384"),
    ("metadata-expiry-ms", "metadata.max.age.ms", "300000"),
    ("max-block-ms", "max.block.ms", "60000"),
];

/// Each deprecated option, its replacement, and the version that will remove it.
const DEPRECATED: [(&str, &str, &str); 4] = [
    ("producer-property", "command-property", "a future version"),
    ("producer.config", "command-config", "a future version"),
    ("property", "reader-property", "a future version"),
    ("max-partition-memory-bytes", "batch-size", "Apache Kafka 5.0"),
];

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        let (_, text) = exception.caught();
        let is_option_error = exception.class.starts_with(java::OPTIONS);
        print_error(&format!("{}\n", if is_option_error { exception.message } else { text }));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read_with(&[], FLAGS, ABOUT, arguments)?;
    require(&options, &["topic"])?;
    check_servers(options.value("bootstrap-server")?)?;
    check_deprecated(&options)?;
    let properties = client_properties(&options)?;
    let topic = options.value("topic")?.unwrap_or_default();
    let reader = options.value("line-reader")?.unwrap_or(line_reader::CLASS);
    if reader != line_reader::CLASS {
        return Err(JavaException::new("java.lang.ClassNotFoundException", reader).into());
    }
    let layout = line_reader::layout(&reader_properties(&options)?)?;
    let connection =
        Connection::from_properties("console-producer", properties).map_err(|error| java::config(&error))?;
    run_client(&connection, async |client| {
        let producer = client.producer().properties(connection.properties())?.build()?;
        let sink = Sink::Producer(producer.clone());
        let max_line = text::MAX_BYTES.max(max_request_size(connection.properties()));
        let console = Console {
            sink,
            topic,
            layout,
            max_line,
            sync: options.has("sync"),
            deliveries: Deliveries::default(),
            failures: AtomicU64::new(0),
        };
        let outcome = console.all_lines(&producer).await;
        producer.close(CLOSE_TIMEOUT).await;
        outcome
    })
}

/// Rejects a deprecated option combined with its replacement, and warns about deprecated options.
fn check_deprecated(options: &Options) -> Result<(), ToolError> {
    for (new, old) in [
        ("command-config", "producer.config"),
        ("command-property", "producer-property"),
        ("reader-property", "property"),
    ] {
        if options.has(new) && options.has(old) {
            return Err(ToolError::Usage(format!("Options --{new} and --{old} cannot be specified together.")));
        }
    }
    for (old, new, until) in DEPRECATED.iter().filter(|(old, ..)| options.has(old)) {
        print(&format!("Warning: --{old} is deprecated and will be removed in {until}. Use --{new} instead.\n"));
    }
    Ok(())
}

fn reader_properties(options: &Options) -> Result<Properties, ToolError> {
    let file = options.value("reader-config")?.map(literal_properties).transpose()?.unwrap_or_default();
    Ok([file, properties(options, &[], &["reader-property", "property"])?].concat())
}

/// The producer configs. An option overrides a property, and a property overrides the option's default.
fn client_properties(options: &Options) -> Result<Properties, ToolError> {
    let mut properties =
        properties(options, &["command-config", "producer.config"], &["command-property", "producer-property"])?;
    let mut set = |key: &str, value: &str| properties.push((key.to_owned(), value.to_owned()));
    set("bootstrap.servers", options.value("bootstrap-server")?.unwrap_or_default());
    let codec = match options.has("compression-codec") {
        true => options.value("compression-codec")?.filter(|codec| !codec.is_empty()).unwrap_or("gzip"),
        false => "none",
    };
    set("compression.type", codec);
    for (option, key, default) in SETTINGS {
        let given = options.value(option)?;
        if given.is_some() && option != "request-required-acks" {
            options.number::<i64>(option)?;
        }
        if given.is_some() || !properties.iter().any(|(set, _)| set == key) {
            properties.push((key.to_owned(), given.unwrap_or(default).to_owned()));
        }
    }
    Ok(properties)
}

/// Sizes in bytes of a record's key and value; `None` for null.
type Sizes = (Option<usize>, Option<usize>);

/// The state of one run.
struct Console<'c> {
    sink: Sink,
    topic: &'c str,
    layout: Layout,
    max_line: usize,
    /// Whether to wait for each record's acknowledgement before sending the next.
    sync: bool,
    deliveries: Deliveries<Sizes>,
    failures: AtomicU64,
}

impl Console<'_> {
    /// Sends each line of standard input until EOF or a signal, then waits for the outcome of every record.
    async fn all_lines(&self, producer: &Producer) -> Result<(), ToolError> {
        let mut on_delivery = |sizes, outcome: Outcome| {
            if let Err(error) = outcome {
                self.log(&error, sizes);
            }
        };
        let work = async {
            tokio::select! {
                outcome = self.lines() => outcome,
                signal = Signal::shutdown_requested() => Err(ToolError::Stopped(signal)),
            }
        };
        let outcome = self.deliveries.during(work, &mut on_delivery).await;
        self.deliveries.flush(producer, &mut on_delivery).await;
        outcome?;

        // Kafka's tool exits with 0, so a script would go on and delete its input. Each failure has had its line.
        if self.failures.load(Relaxed) > 0 { Err(ToolError::Failed(String::new())) } else { Ok(()) }
    }

    async fn lines(&self) -> Result<(), ToolError> {
        let prompt = stdin().is_terminal() && stdout().is_terminal();
        let mut input = LineReader::new(tokio::io::stdin(), Mode::Text, self.max_line);
        let mut number = 0;
        loop {
            if prompt {
                print(">");
            }
            let block = input.next_block().await;
            let block =
                block.map_err(|error| JavaException::new(java::KAFKA_EXCEPTION, format!("standard input: {error}")))?;
            let Some(block) = block else { return Ok(()) };
            for (_, bytes) in block.lines() {
                for line in line_reader::lines(&String::from_utf8_lossy(bytes)) {
                    number += 1;
                    let parsed = self.layout.read(line.as_bytes());
                    self.send(parsed.map_err(|error| line_reader::exception(error, &self.layout, line, number))?)
                        .await?;
                }
            }
        }
    }

    async fn send(&self, parsed: InputRecord<'_>) -> Result<(), ToolError> {
        let length = |bytes: &Option<std::borrow::Cow<'_, [u8]>>| bytes.as_ref().map(|bytes| bytes.len());
        let sizes = (length(&parsed.key), length(&parsed.value));
        let sent = parsed.send(&self.sink, self.topic).await;
        let exception = |error: Error| JavaException { from_future: true, ..java::send_error(&error, self.topic) };
        match sent {
            Ok(delivery) if self.sync => drop(delivery.await.map_err(exception)?),
            Ok(delivery) => self.deliveries.add(delivery, sizes),
            Err(error @ Error::Config { .. }) => return Err(java::config(&error.into()).into()),
            Err(error) if self.sync => return Err(exception(error).into()),
            Err(error) => self.log(&error, sizes),
        }
        Ok(())
    }

    /// Logs a failed record like Kafka's producer callback. The tool continues.
    fn log(&self, error: &Error, (key, value): Sizes) {
        self.failures.fetch_add(1, Relaxed);
        let size = |bytes: Option<usize>| bytes.map_or("null".to_owned(), |bytes| format!("{bytes} bytes"));
        print_error(&format!(
            "ERROR Error when sending message to topic {} with key: {}, value: {} with error: {}\n",
            self.topic,
            size(key),
            size(value),
            java::send_error(error, self.topic).text()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(line: &str) -> Options {
        Options::parse(FLAGS, &line.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap()
    }

    /// The effective value of a config.
    fn setting(line: &str, key: &str) -> String {
        let properties = client_properties(&options(line)).ok().unwrap();
        properties.into_iter().rfind(|(set, _)| set == key).map(|(_, value)| value).unwrap_or_default()
    }

    #[test]
    fn an_option_overrides_a_property_which_overrides_the_default() {
        assert_eq!(setting("--topic t", "acks"), "-1");
        assert_eq!(setting("--command-property acks=1", "acks"), "1");
        assert_eq!(setting("--command-property acks=1 --request-required-acks 0", "acks"), "0");
        assert_eq!(setting("--max-partition-memory-bytes 7 --batch-size 9", "batch.size"), "7");
        assert_eq!(setting("--batch-size 9", "batch.size"), "9");
    }

    #[test]
    fn a_codec_without_a_name_is_gzip() {
        let codec = |line: &str| setting(line, "compression.type");
        assert_eq!(codec("--topic t"), "none");
        assert_eq!(codec("--compression-codec --topic t"), "gzip");
        assert_eq!(codec("--compression-codec zstd"), "zstd");
    }
}
