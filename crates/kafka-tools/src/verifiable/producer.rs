//! kafka-verifiable-producer: sends increasing integers and prints the outcome of each as JSON.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::Duration;

use milena_cli::connect::{Connection, Properties, run_client};
use milena_cli::deliveries::{Deliveries, Outcome};
use milena_cli::perf::Throttle;
use milena_cli::signal::Signal;
use milena_client::{Error, Producer, Record};
use serde::Serialize;
use tokio::time::Instant;

use super::{file_properties, print_event, run_tool};
use crate::argparse4j::{Argument, Kind, Parser, Values};
use crate::{ToolError, java};

const PARSER: Parser = Parser {
    name: "verifiable-producer",
    about: "This tool produces increasing integers to the specified topic and prints JSON metadata to stdout on each \"send\" \
            request, making externally visible which messages have been acked and which have not.",
    arguments: &[
        Argument::new("topic", "TOPIC", Kind::Text, "Produce messages to this topic.").required(),
        Argument::new(
            "max-messages",
            "MAX-MESSAGES",
            Kind::Integer,
            "Number of messages; -1 for no limit. (default: -1)",
        ),
        Argument::new(
            "throughput",
            "THROUGHPUT",
            Kind::Integer,
            "Maximum messages per second; -1 for no limit. (default: -1)",
        ),
        Argument::new(
            "acks",
            "ACKS",
            Kind::IntChoice(&["0", "1", "-1"]),
            "Required acks for each message. (default: -1)",
        ),
        Argument::new("producer.config", "CONFIG-FILE", Kind::Text, "(DEPRECATED) Use --command-config instead."),
        Argument::new("message-create-time", "CREATE-TIME", Kind::Long, "Time of the first message. (default: -1)"),
        Argument::new("value-prefix", "VALUE-PREFIX", Kind::Integer, "Prefix of each value, followed by a dot."),
        Argument::new(
            "repeating-keys",
            "REPEATING-KEYS",
            Kind::Integer,
            "Keys cycle through the numbers below this one.",
        ),
        Argument::new("command-config", "CONFIG-FILE", Kind::Text, "Config properties file."),
        Argument::new("bootstrap-server", "HOST1:PORT1[,HOST2:PORT2[...]]", Kind::Text, "The server(s) to connect to."),
    ],
    one_of: &["bootstrap-server"],
};

/// Timeout for closing the producer, whose records have all completed by then.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    run_tool(&PARSER, arguments, execute)
}

/// The producer configs. The file overrides the command line.
fn properties(values: &Values) -> Result<Properties, ToolError> {
    let text = |name: &str, default: &str| values.get(name).unwrap_or(default).to_owned();
    let mut properties = vec![
        ("bootstrap.servers".to_owned(), text("bootstrap-server", "")),
        ("acks".to_owned(), text("acks", "-1")),
        ("retries".to_owned(), "0".to_owned()),
    ];
    properties.extend(file_properties(values)?);
    Ok(properties)
}

fn execute(values: &Values) -> Result<(), ToolError> {
    let connection =
        Connection::from_properties("producer-1", properties(values)?).map_err(|error| java::config(&error))?;
    run_client(&connection, async |client| {
        let producer = client.producer().properties(connection.properties())?.build()?;
        let run = Run::new(values, &producer);
        let outcome = run.send_all().await;
        producer.close(CLOSE_TIMEOUT).await;
        print_event("shutdown_complete", ());
        run.summarize();
        outcome
    })
}

/// The state of one run.
struct Run<'r> {
    topic: &'r str,
    producer: &'r Producer,
    /// Unlimited if negative.
    messages: i64,
    throughput: i64,
    prefix: Option<i32>,
    keys: Option<u64>,
    created: Option<i64>,
    start: Instant,
    sent: Cell<u64>,
    acked: Cell<u64>,
}

#[derive(Serialize)]
struct Success<'e> {
    key: Option<&'e str>,
    value: &'e str,
    offset: i64,
    topic: &'e str,
    partition: i32,
}

#[derive(Serialize)]
struct Failure<'e> {
    key: Option<&'e str>,
    value: &'e str,
    topic: &'e str,
    exception: String,
    message: String,
}

#[derive(Serialize)]
struct Data {
    sent: u64,
    acked: u64,
    target_throughput: i64,
    avg_throughput: f64,
}

/// The key and value of an in-flight record.
type Sent = (Option<String>, String);

impl<'r> Run<'r> {
    fn new(values: &'r Values, producer: &'r Producer) -> Self {
        Self {
            topic: values.get("topic").unwrap_or_default(),
            producer,
            messages: values.number("max-messages").unwrap_or(-1),
            throughput: values.number("throughput").unwrap_or(-1),
            prefix: values.number("value-prefix"),
            keys: values.number("repeating-keys"),
            created: values.number("message-create-time").filter(|time| *time != -1),
            start: Instant::now(),
            sent: Cell::new(0),
            acked: Cell::new(0),
        }
    }

    /// Sends all messages, or stops early on a signal, and waits for their outcomes.
    async fn send_all(&self) -> Result<(), ToolError> {
        print_event("startup_complete", ());
        let deliveries = Deliveries::default();
        let mut on_delivery = |sent, outcome| self.on_delivery(sent, outcome);
        let work = async {
            tokio::select! {
                () = self.send(&deliveries) => Ok(()),
                signal = Signal::shutdown_requested() => Err(ToolError::Stopped(signal)),
            }
        };
        let outcome = deliveries.during(work, &mut on_delivery).await;
        deliveries.flush(self.producer, &mut on_delivery).await;
        outcome
    }

    async fn send(&self, deliveries: &Deliveries<Sent>) {
        let throttle = Throttle::new(self.throughput as f64);
        let end = u64::try_from(self.messages).unwrap_or(u64::MAX);
        let mut created = self.created;
        for number in 0..end {
            let value = self.prefix.map_or_else(|| number.to_string(), |prefix| format!("{prefix}.{number}"));
            let key = self.keys.map(|keys| number.checked_rem(keys).unwrap_or(number).to_string());
            let mut record = Record::to(self.topic).value(&value);
            if let Some(key) = &key {
                record = record.key(key);
            }
            if let Some(time) = &mut created {
                record = record.timestamp(*time);
                *time += i64::try_from(self.start.elapsed().as_millis()).unwrap_or(0);
            }
            self.sent.set(number + 1);
            match self.producer.send(&record).await {
                Ok(delivery) => deliveries.add(delivery, (key, value)),
                Err(error) => self.failed(key.as_deref(), &value, &error),
            }
            throttle.wait(number + 1).await;
        }
    }

    fn on_delivery(&self, (key, value): Sent, outcome: Outcome) {
        match outcome {
            Ok(written) => {
                self.acked.set(self.acked.get() + 1);
                let (offset, partition) = (written.offset.unwrap_or(-1), written.partition);
                let fields = Success { key: key.as_deref(), value: &value, offset, topic: self.topic, partition };
                print_event("producer_send_success", fields);
            }
            Err(error) => self.failed(key.as_deref(), &value, &error),
        }
    }

    fn failed(&self, key: Option<&str>, value: &str, error: &Error) {
        let exception = java::send_error(error, self.topic);
        let (exception, message) = (format!("class {}", exception.class), exception.message);
        print_event("producer_send_error", Failure { key, value, topic: self.topic, exception, message });
    }

    fn summarize(&self) {
        let (sent, acked) = (self.sent.get(), self.acked.get());
        // Avoid dividing by zero: JSON cannot represent an infinite rate.
        let avg_throughput = 1000.0 * acked as f64 / self.start.elapsed().as_millis().max(1) as f64;
        print_event("tool_data", Data { sent, acked, target_throughput: self.throughput, avg_throughput });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verifiable::Event;

    #[test]
    fn an_event_has_its_time_and_name_before_the_rest() {
        let fields = Success { key: None, value: "1", offset: 7, topic: "t", partition: 0 };
        let event = Event { timestamp: 5, name: "producer_send_success", fields };
        let expected = r#"{"timestamp":5,"name":"producer_send_success","key":null,"value":"1","offset":7,"topic":"t","partition":0}"#;
        assert_eq!(serde_json::to_string(&event).unwrap(), expected);
        let bare = Event { timestamp: 5, name: "startup_complete", fields: () };
        assert_eq!(serde_json::to_string(&bare).unwrap(), r#"{"timestamp":5,"name":"startup_complete"}"#);
    }
}
