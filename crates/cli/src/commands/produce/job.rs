//! One run of `milena produce`: reads the input, sends the records and reports the totals.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, stderr, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use milena_client::{Producer, Topic};
use rustix::fs::{Access, FileType, SeekFrom};
use serde_json::{Value, json};
use tokio::io::Stdin;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::failures::{Failures, Origin};
use crate::commands::check_partition;
use crate::deliveries::{Deliveries, Outcome};
use crate::failure::{self, usage};
use crate::input::encoder::Encoders;
use crate::input::lines::{Layout, LineError};
use crate::input::text::{self, Block, LineReader, Mode};
use crate::input::{self, InputRecord, Sink};
use crate::output::{Output, counted, escape, print_error, warn};
use crate::signal::Signal;

/// Records between updates of the progress bar.
const PROGRESS_INTERVAL: u64 = 256;
/// How long a transaction waits for a signal after its input ends. Ctrl-C also kills the writer of a pipe, and the EOF
/// may arrive before the signal.
const LATE_SIGNAL_TIMEOUT: Duration = Duration::from_millis(100);
/// The pause between the checks for a stall.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long the records may take after a signal before the command says that it waits. A second signal ends it at once.
const NOTICE_DELAY: Duration = Duration::from_millis(250);
/// How much longer it waits for them. The report must come before the program ends, 5 s after the signal.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(4);

/// The format of input lines.
pub(crate) enum LineFormat {
    /// Text with separators.
    Lines(Layout, Mode),
    /// JSON objects.
    Json,
}

impl LineFormat {
    /// `None` for a blank line, unless that is a valid record.
    fn read<'l>(&self, line: &'l [u8], encoders: &Encoders) -> Result<Option<InputRecord<'l>>> {
        // Concatenated files have a byte order mark at the start of a later line.
        let unmarked = line.strip_prefix(text::BOM).unwrap_or(line);
        match self.record(if matches!(self, Self::Json) { unmarked } else { line }, encoders) {
            Err(_) if unmarked.trim_ascii().is_empty() => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    fn record<'l>(&self, line: &'l [u8], encoders: &Encoders) -> Result<InputRecord<'l>> {
        match self {
            Self::Json => input::json::read(line, encoders),
            Self::Lines(layout, _) => layout
                .read(line)
                .map_err(|error| match error {
                    LineError::NoHeadersDelimiter => {
                        let text = layout.headers_delimiter.as_deref().unwrap_or_default();
                        format!("missing {text:?} after the headers")
                    }
                    LineError::NoKeySeparator => {
                        let text = layout.key_separator.as_deref().unwrap_or_default();
                        format!("missing {text:?} between key and value")
                    }
                    LineError::NoHeaderKeySeparator(header) => format!("header `{header}`: expected name=value"),
                    LineError::NullHeaderKey => "a header has no name".to_owned(),
                    LineError::NotText => "a header is not UTF-8".to_owned(),
                })
                .map_err(anyhow::Error::msg)
                .and_then(|record| encoders.apply(record)),
        }
    }
}

/// Running totals of the records.
#[derive(Debug, Default)]
struct Totals {
    sent: u64,
    written: u64,
    bytes: u64,
    partitions: BTreeMap<i32, PartitionTotals>,
    /// The records that were written or have failed.
    completed: u64,
    /// The number of the last line or file that was sent.
    last_number: u64,
    failed: Option<Failures>,
}

/// The totals for one partition, with offsets if the broker returned them.
#[derive(Debug, Default)]
struct PartitionTotals {
    first: Option<i64>,
    last: Option<i64>,
    records: u64,
}

/// Defaults applied to every record.
#[derive(Clone, Copy)]
pub(crate) struct Defaults<'j> {
    /// The default key, and the header that names its schema.
    pub keyed: &'j InputRecord<'static>,
    /// The schemas of the input's keys and values.
    pub encoders: &'j Encoders,
    /// Headers inserted before the record's own.
    pub headers: &'j [(String, String)],
    /// The partition of records that name none.
    pub partition: Option<i32>,
}

/// The state of one `milena produce` run.
pub(crate) struct Job<'j> {
    topic: &'j Topic,
    defaults: Defaults<'j>,
    producer: &'j Producer,
    max_request_size: usize,
    sink: Sink,
    bar: ProgressBar,
    /// Each record has the number of its line or file.
    deliveries: Deliveries<u64>,
    origin: RefCell<Origin>,
    totals: RefCell<Totals>,
    /// Ends the reading at the first failed record.
    has_failed: Notify,
    /// The signal after which records have stayed without an acknowledgement.
    abandoned_at: Cell<Option<Signal>>,
}

impl<'j> Job<'j> {
    /// Creates a job that produces to `topic`.
    ///
    /// # Errors
    /// The default partition does not exist.
    pub(crate) fn new(
        topic: &'j Topic,
        defaults: Defaults<'j>,
        producer: &'j Producer,
        max_request_size: usize,
        sink: Sink,
    ) -> Result<Self> {
        let job = Self {
            topic,
            defaults,
            producer,
            max_request_size,
            sink,
            bar: bar(),
            deliveries: Deliveries::default(),
            origin: RefCell::default(),
            totals: RefCell::default(),
            has_failed: Notify::new(),
            abandoned_at: Cell::new(None),
        };
        job.check(defaults.partition)?;
        Ok(job)
    }

    fn check(&self, partition: Option<i32>) -> Result<()> {
        partition.map_or(Ok(()), |partition| check_partition(self.topic, partition))
    }

    /// Returns the number of records in flight, once none of them has completed for `time`.
    pub(crate) async fn stalled(&self, time: Duration) -> u64 {
        let mut since = Instant::now();
        loop {
            let before = self.totals.borrow().completed;
            sleep(CHECK_INTERVAL).await;
            let Totals { sent, completed, .. } = *self.totals.borrow();
            if completed == sent || completed > before {
                since = Instant::now();
            } else if since.elapsed() >= time {
                return sent - completed;
            }
        }
    }

    /// Returns when a further record has been written.
    pub(crate) async fn resumed(&self) {
        let before = self.totals.borrow().written;
        while self.totals.borrow().written == before {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Sends each line of standard input.
    ///
    /// # Errors
    /// A line that is not a record. From a file nothing was sent; from a pipe, the lines that arrived in earlier reads.
    pub(crate) async fn standard_input(&self, line_format: &LineFormat) -> Result<()> {
        if stdin().is_terminal() && stderr().is_terminal() {
            print_error("each line is a record; Ctrl-D ends the input\n");
        }
        self.run_and_flush(self.lines(line_format)).await
    }

    /// Sends each file, or standard input for `-`, as the value of one record.
    ///
    /// # Errors
    /// A file that is missing, unreadable or too large. All regular files are checked before the first is sent.
    pub(crate) async fn files(&self, paths: &[PathBuf]) -> Result<()> {
        if paths.iter().filter(|path| text::is_stdin(path)).count() > 1 {
            return Err(usage!("--file -: standard input can be read only once"));
        }
        let context = |path: &Path| format!("reading {}", text::name(path));
        for path in paths.iter().filter(|path| !text::is_stdin(path)) {
            self.check_file(path).with_context(|| context(path))?;
        }
        self.origin.replace(Origin::Files(paths.iter().map(|path| text::name(path)).collect()));
        self.run_and_flush(async {
            for (number, path) in (1..).zip(paths) {
                // On another thread, so that a signal ends the wait for a pipe.
                let (owned, limit) = (path.clone(), self.max_request_size);
                let value = match tokio::task::spawn_blocking(move || text::read_bytes(&owned, limit)).await? {
                    Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(self.too_large()),
                    value => value.map_err(Into::into),
                };
                let mut value = value.with_context(|| context(path))?;
                let mut headers = input::InputHeaders::new();
                if let Some(encoder) = &self.defaults.encoders.value {
                    let json = text::decode(&value).with_context(|| context(path))?;
                    value = encoder.encode(&json, None, &mut headers).with_context(|| text::name(path))?;
                }
                let parsed = InputRecord { value: Some(Cow::Borrowed(&value)), headers, ..InputRecord::default() };
                self.send(parsed, number).await.with_context(|| text::name(path))?;
            }
            Ok(())
        })
        .await
    }

    /// Runs `work` until it finishes or a signal arrives, then waits for the outcome of every sent record. In a
    /// transaction a signal is an error, because partial input must not be committed.
    async fn run_and_flush(&self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let mut on_delivery = |number, outcome| self.on_delivery(number, outcome);
        let work = async {
            tokio::select! {
                outcome = work => outcome,
                _ = Signal::shutdown_requested() => Ok(()),
                () = self.has_failed.notified() => {
                    self.warn_of_unsent_input();
                    Ok(())
                }
            }
        };
        let outcome = self.deliveries.during(work, &mut on_delivery).await;
        tokio::select! {
            () = self.deliveries.flush(self.producer, &mut on_delivery) => {}
            signal = self.overdue_after_signal() => self.abandoned_at.set(Some(signal)),
        }
        if matches!(self.sink, Sink::Transaction(_))
            && let Ok(signal) = tokio::time::timeout(LATE_SIGNAL_TIMEOUT, Signal::shutdown_requested()).await
        {
            bail!("interrupted by {}", signal.name());
        }
        outcome
    }

    fn warn_of_unsent_input(&self) {
        let last = self.origin.borrow().name(vec![self.totals.borrow().last_number]);
        warn(&format!("a record has failed, so no input after {last} is sent"));
    }

    /// Returns when the records in flight have had their time after a signal.
    async fn overdue_after_signal(&self) -> Signal {
        let signal = Signal::shutdown_requested().await;
        sleep(NOTICE_DELAY).await;
        warn(&format!("{}: {}; waiting for up to {FLUSH_TIMEOUT:?}", signal.name(), self.progress()));
        sleep(FLUSH_TIMEOUT).await;
        signal
    }

    /// Such as `2 of 5 records were written, and 3 not acknowledged (lines 3-5)`.
    fn progress(&self) -> String {
        let Totals { sent, written, completed, .. } = *self.totals.borrow();
        let waiting = self.origin.borrow().name(self.deliveries.in_flight());
        format!("{written} of {sent} records were written, and {} not acknowledged ({waiting})", sent - completed)
    }

    /// Does not open the file, which would consume a named pipe.
    fn check_file(&self, path: &Path) -> Result<()> {
        let metadata = std::fs::metadata(path)?;
        if metadata.is_dir() {
            return Err(io::Error::from(rustix::io::Errno::ISDIR).into());
        }
        rustix::fs::access(path, Access::READ_OK).map_err(io::Error::from)?;
        if metadata.len() > self.max_request_size as u64 { Err(self.too_large()) } else { Ok(()) }
    }

    fn too_large(&self) -> anyhow::Error {
        anyhow!("the record is larger than max.request.size ({} bytes); raise the limit with -X", self.max_request_size)
    }

    /// Checks as much input as possible before it sends any: all of a file, or what has arrived from a pipe. A transaction
    /// needs no such check, because a bad line aborts it.
    async fn lines(&self, line_format: &LineFormat) -> Result<()> {
        let checked = matches!(self.sink, Sink::Transaction(_)) || self.check_redirected_file(line_format).await?;
        let mut input = self.reader(line_format);
        while let Some(block) = input.next_block().await.context("reading standard input")? {
            if !checked {
                self.check_block(line_format, block)?;
            }
            for (number, line) in block.lines() {
                if self.totals.borrow().failed.is_some() {
                    self.warn_of_unsent_input();
                    return Ok(());
                }
                let has_inner_cr = || line.split_last().is_some_and(|(_, start)| start.contains(&b'\r'));
                if number == 1 && matches!(line_format, LineFormat::Lines(_, Mode::Detect)) && has_inner_cr() {
                    warn("line 1: a CR without LF does not end a line, and stays in the record");
                }
                if let Some(parsed) = self.parse_line(line_format, number, line)? {
                    self.send(parsed, number).await.with_context(|| format!("line {number}"))?;
                }
            }
        }
        Ok(())
    }

    fn reader(&self, line_format: &LineFormat) -> LineReader<Stdin> {
        let mode = match line_format {
            LineFormat::Lines(_, mode) => *mode,
            LineFormat::Json => Mode::Text,
        };
        // JSON escapes and base64 make a line longer than its record.
        LineReader::new(tokio::io::stdin(), mode, text::MAX_BYTES.max(self.max_request_size.saturating_mul(2)))
    }

    /// If standard input is a regular file, checks all its lines, rewinds it and returns true.
    async fn check_redirected_file(&self, line_format: &LineFormat) -> Result<bool> {
        let is_file = rustix::fs::fstat(stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file());
        let Some(start) = rustix::fs::tell(stdin()).ok().filter(|_| is_file) else { return Ok(false) };
        let mut input = self.reader(line_format);
        while let Some(block) = input.next_block().await.context("reading standard input")? {
            self.check_block(line_format, block)?;
        }
        rustix::fs::seek(stdin(), SeekFrom::Start(start)).context("rewinding standard input")?;
        Ok(true)
    }

    fn check_block(&self, line_format: &LineFormat, block: Block<'_>) -> Result<()> {
        block.lines().try_for_each(|(number, line)| self.parse_line(line_format, number, line).map(drop))
    }

    /// Parses a line, and validates the record's partition and size.
    fn parse_line<'l>(&self, line_format: &LineFormat, number: u64, line: &'l [u8]) -> Result<Option<InputRecord<'l>>> {
        let checked = || {
            let Some(parsed) = line_format.read(line, self.defaults.encoders)? else {
                return Ok(None);
            };
            self.check(parsed.partition).context("the record's own partition (`jq -c 'del(.partition)'` drops it)")?;
            if parsed.len() > self.max_request_size { Err(self.too_large()) } else { Ok(Some(parsed)) }
        };
        checked().with_context(|| format!("line {number}"))
    }

    async fn send<'d>(&'d self, mut parsed: InputRecord<'d>, number: u64) -> Result<()> {
        if parsed.key.is_none() {
            parsed.key = self.defaults.keyed.key.as_deref().map(Cow::Borrowed);
            parsed.headers.extend(
                self.defaults
                    .keyed
                    .headers
                    .iter()
                    .map(|(name, value)| (Cow::Borrowed(&**name), value.as_deref().map(Cow::Borrowed))),
            );
        }
        parsed.partition = parsed.partition.or(self.defaults.partition);
        let header = |(name, value): &'d (String, String)| (name.as_str().into(), Some(value.as_bytes().into()));
        parsed.headers.insert_many(0, self.defaults.headers.iter().map(header));
        self.deliveries.add(parsed.send(&self.sink, &self.topic.name).await?, number);
        let mut totals = self.totals.borrow_mut();
        totals.sent += 1;
        totals.last_number = number;
        totals.bytes += parsed.len() as u64;
        if totals.sent.is_multiple_of(PROGRESS_INTERVAL) {
            self.bar.set_message(format!("{} records, {}", HumanCount(totals.sent), HumanBytes(totals.bytes)));
            self.bar.set_position(totals.sent);
        }
        Ok(())
    }

    fn on_delivery(&self, number: u64, outcome: Outcome) {
        let mut totals = self.totals.borrow_mut();
        totals.completed += 1;
        match outcome {
            Ok(written) => {
                totals.written += 1;
                let entry = totals.partitions.entry(written.partition).or_default();
                entry.first = entry.first.or(written.offset);
                entry.last = written.offset.or(entry.last);
                entry.records += 1;
            }
            Err(error) => match &mut totals.failed {
                Some(failures) => failures.add(number, error),
                None => {
                    totals.failed = Some(Failures::new(number, error));
                    self.has_failed.notify_one();
                }
            },
        }
    }

    /// Commits or aborts the transaction, if there is one, and reports the totals.
    ///
    /// # Errors
    /// The error in `outcome`, or that of the first failed record.
    pub(crate) async fn close(self, output: Output, outcome: Result<()>) -> Result<ExitCode> {
        self.bar.finish_and_clear();
        let failed = self.totals.borrow_mut().failed.take();
        let failed = failed.map(|it| it.into_error(&self.topic.name, self.totals.borrow().sent, &self.origin.borrow()));
        let print_failed = || {
            if let Some(error) = &failed {
                print_error(&format!("milena: {}\n", escape(&failure::message(error))));
            }
        };
        if let Some(signal) = self.abandoned_at.get() {
            print_failed();
            self.report_abandoned(output, signal);
            return Ok(signal.code().into());
        }

        let totals = self.totals.into_inner();
        let succeeded = outcome.is_ok() && failed.is_none();
        let result = match self.sink {
            Sink::Producer(_) => Ok(true),
            Sink::Transaction(transaction) if succeeded => transaction.commit().await.map(|()| true),
            Sink::Transaction(transaction) => transaction.abort().await.map(|()| false),
        };
        match result {
            Ok(true) => totals.report(output, &self.topic.name),
            Ok(false) => output.note("nothing was committed: the transaction was aborted"),
            // The outcome of the transaction is unknown.
            Err(_) => {}
        }

        outcome.inspect_err(|_| print_failed())?;
        if let Some(error) = failed {
            return Err(error);
        }
        result.map(|_| ExitCode::SUCCESS).context("committing the transaction")
    }

    fn report_abandoned(&self, output: Output, signal: Signal) {
        let outcome = match self.sink {
            Sink::Producer(_) => {
                self.totals.borrow().report(output, &self.topic.name);
                "the outcome of the last requests is unknown"
            }
            Sink::Transaction(_) => "nothing was committed",
        };
        let message = format!("interrupted by {}: {}; {outcome}", signal.name(), self.progress());
        print_error(&format!("milena: {}\n", escape(&message)));
    }
}

impl Totals {
    fn report(&self, output: Output, topic: &str) {
        output.note(&format!("{} written to {topic}", counted(self.written, "record", "records")));
        if output.is_table() {
            return;
        }
        let partition = |(partition, entry): (&i32, &PartitionTotals)| {
            json!({
                "partition": partition,
                "records": entry.records,
                "first_offset": entry.first,
                "last_offset": entry.last,
            })
        };
        let partitions: Vec<Value> = self.partitions.iter().map(partition).collect();
        let (records, bytes) = (self.written, self.bytes);
        output.value(&json!({ "topic": topic, "records": records, "bytes": bytes, "partitions": partitions }));
    }
}

/// A progress spinner, hidden if standard input is a terminal so that it does not disturb typing.
fn bar() -> ProgressBar {
    if stdin().is_terminal() || !stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {msg} {per_sec}");
    ProgressBar::new_spinner()
        .with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
        .with_finish(ProgressFinish::AndClear)
}
