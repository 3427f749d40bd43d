//! kafka-share-consumer-perf-test. Each member of the group has its own thread and client.

use std::process::ExitCode;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use milena_cli::connect::{Connection, Properties, run_client};
use milena_cli::output::{escape, print, print_error};
use milena_client::{AcknowledgementMode, Error, ShareConsumer};

use super::{CLOSE_TIMEOUT, POLL_TIMEOUT, Read, Test, check_deprecated, consumer_properties, rates};
use crate::jopt_simple::Flag;
use crate::{JavaException, ToolError, end, java, now_ms, read_with, report_message, require};

const ABOUT: &str = "Measures how fast the members of a share group read a topic.";

const FLAGS: &[Flag] = &[
    Flag::value("bootstrap-server", "REQUIRED: The brokers, as host:port."),
    Flag::value("command-config", "A properties file with share consumer configs."),
    Flag::value("command-property", "A config as key=value, which overrides the file."),
    Flag::value("consumer.config", "(DEPRECATED) Use --command-config instead."),
    Flag::value("date-format", "A SimpleDateFormat pattern for the times. (default: yyyy-MM-dd HH:mm:ss:SSS)"),
    Flag::value("fetch-size", "Maximum bytes per fetch. (default: 1048576)"),
    Flag::value("group", "The share group. (default: perf-share-consumer)"),
    Flag::switch("help", "Print this help."),
    Flag::switch("hide-header", "Leave out the column names."),
    Flag::value("messages", "(DEPRECATED) Use --num-records instead."),
    Flag::value("num-records", "REQUIRED: Stop when the members together have read this many records."),
    Flag::switch("print-metrics", "Print each member's client metrics at the end."),
    Flag::value("reporting-interval", "Milliseconds between a member's progress lines. (default: 5000)"),
    Flag::switch("show-consumer-stats", "Print each member's result too."),
    Flag::switch("show-detailed-stats", "Print progress lines."),
    Flag::value("socket-buffer-size", "Bytes in a socket's receive buffer. (default: 2097152)"),
    Flag::value("threads", "The number of members, at most 1000. (default: 1)"),
    Flag::optional("timeout", "A member stops after this many milliseconds without a record. (default: 10000)"),
    Flag::value("topic", "REQUIRED: The topic to read."),
    Flag::switch("version", "Print the Kafka version."),
];

/// The largest `group.share.max.size`.
const MAX_THREADS: i32 = 1000;

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, report_message)
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read_with(&[], FLAGS, ABOUT, arguments)?;
    require(&options, &["topic", "bootstrap-server"])?;
    check_deprecated(&options)?;
    if !options.has("hide-header") {
        print("start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec, data.consumed.in.nMsg, fetch.time.ms\n");
    }
    let threads = options.number("threads")?.unwrap_or(1);
    if !(1..=MAX_THREADS).contains(&threads) {
        return Err(JavaException::argument(format!("--threads must be between 1 and {MAX_THREADS}.")).into());
    }
    let members = members(threads, &consumer_properties(&options, "perf-share-consumer", "fetch.max.bytes")?)?;
    let test = match Test::new(&options) {
        // Kafka's tool finds these errors in a member's thread.
        Err(ToolError::Exception(error)) if error.class == java::ILLEGAL_ARGUMENT => {
            return Err(error.wrapped().into());
        }
        other => other?,
    };
    let group = Group { test, detailed: options.has("show-detailed-stats"), records: AtomicI64::new(0) };
    let start = now_ms();
    let results = group.run(&members)?;
    let stop = results.iter().map(|result| result.time).max().unwrap_or(start);
    let summary = |read| group.line(Progress::start(start), Progress { time: stop, read });
    let mut total = Read::default();
    for (member, result) in members.iter().zip(&results) {
        total.records += result.read.records;
        total.bytes += result.read.bytes;
        if options.has("show-consumer-stats") {
            let name = format!("Share consumer {} having client id {}", member.number, escape(&member.client_id));
            print(&format!("{name} consumption metrics- {}\n", summary(result.read)));
        }
    }
    group.test.warn_if_incomplete(total);
    print(&format!("{}\n", summary(total)));
    if options.has("print-metrics") {
        for (member, result) in members.iter().zip(&results) {
            result.read.print_metrics("consumer-share-fetch-manager-metrics", &escape(&member.client_id));
        }
    }
    Ok(())
}

struct Member {
    /// From 1.
    number: i32,
    client_id: String,
    connection: Connection,
}

fn members(count: i32, settings: &Properties) -> Result<Vec<Member>, JavaException> {
    let base = settings.iter().rfind(|(key, _)| key == "client.id").map_or("perf-share-consumer-client", |(_, id)| id);
    let member = |number| {
        let client_id = if count == 1 { base.to_owned() } else { format!("{base}-{number}") };
        let mut settings = settings.clone();
        settings.push(("client.id".to_owned(), client_id.clone()));
        let connection = Connection::from_properties(base, settings).map_err(|error| java::config(&error))?;
        Ok(Member { number, client_id, connection })
    };
    (1..=count).map(member).collect()
}

/// The amount that was read up to a time.
#[derive(Clone, Copy)]
struct Progress {
    time: i64,
    read: Read,
}

impl Progress {
    fn start(time: i64) -> Self {
        Self { time, read: Read::default() }
    }
}

/// The state that the members share.
struct Group {
    test: Test,
    detailed: bool,
    records: AtomicI64,
}

impl Group {
    fn run(&self, members: &[Member]) -> Result<Vec<Progress>, JavaException> {
        let results: Result<_, Error> = thread::scope(|scope| {
            let threads: Vec<_> = members.iter().map(|member| scope.spawn(move || self.run_member(member))).collect();
            threads.into_iter().map(|thread| thread.join().expect("a member does not panic")).collect()
        });
        results.map_err(|error| java::send_error(&error, "").wrapped())
    }

    fn run_member(&self, member: &Member) -> Result<Progress, Error> {
        run_client(&member.connection, async |client| {
            let builder = client.share_consumer().properties(member.connection.properties())?;
            let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Implicit).build()?;
            consumer.subscribe(&self.test.topic)?;
            let progress = self.read(&mut consumer, member.number).await;
            let committed = consumer.commit().await.into_iter().try_for_each(|(_, result)| result);
            if let Err(error) = committed.and(consumer.close(CLOSE_TIMEOUT).await) {
                print_error(&format!("ERROR {}\n", java::send_error(&error, "").text()));
            }
            progress
        })
    }

    /// Consumes until the group has read enough records, or this member gets none within the timeout.
    async fn read(&self, consumer: &mut ShareConsumer, number: i32) -> Result<Progress, Error> {
        let mut now = Progress::start(now_ms());
        let mut reported = now;
        let mut consumed_at = now.time;
        while self.records.load(Ordering::Relaxed) < self.test.records && now.time - consumed_at <= self.test.timeout {
            let records = match consumer.poll(POLL_TIMEOUT).await {
                Err(error) if error.is_retriable() => None,
                other => other?,
            };
            now.time = now_ms();
            let Some(records) = records else { continue };
            consumed_at = now.time;
            self.records.fetch_add(records.len() as i64, Ordering::Relaxed);
            for record in &records {
                now.read.count(&record);
                if self.detailed && now.time - reported.time >= self.test.interval {
                    print(&format!("{} for share consumer {number}\n", self.line(reported, now)));
                    reported = now;
                }
            }
        }
        Ok(now)
    }

    /// The totals at `to`, and the rates since `from`.
    fn line(&self, from: Progress, to: Progress) -> String {
        let elapsed = to.time - from.time;
        let [start, stop] = [from.time, to.time].map(|time| self.test.dates.format(time));
        let [mib_rate, record_rate, ..] = rates(to.read.since(from.read), elapsed, elapsed);
        let figures = [to.read.mib(), mib_rate, record_rate].map(|figure| java::fixed(figure, 4)).join(", ");
        format!("{start}, {stop}, {figures}, {}, {elapsed}", to.read.records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jopt_simple::Options;

    #[test]
    fn a_progress_line_has_the_totals_and_the_rates_of_its_interval() {
        let options = Options::parse(FLAGS, &["--date-format=SSS".to_owned()]).unwrap();
        let group = Group { test: Test::new(&options).unwrap(), detailed: true, records: AtomicI64::new(0) };
        let from = Progress { time: 100, read: Read { records: 10, bytes: 1 << 20 } };
        let to = Progress { time: 600, read: Read { records: 40, bytes: 3 << 20 } };
        assert_eq!(group.line(from, to), "100, 600, 3.0000, 4.0000, 60.0000, 40, 500");
    }
}
