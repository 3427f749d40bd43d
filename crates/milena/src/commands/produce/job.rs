//! One run of `milena produce`: reads the input, sends the records and reports the totals.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, stderr, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use milena_client::{Error, Producer, Topic};
use milena_log::counted;
use rustix::fs::{Access, FileType, SeekFrom};
use serde_json::{Value, json};
use tokio::io::Stdin;

use crate::commands::check_partition;
use crate::deliveries::{Deliveries, Outcome};
use crate::failure::usage;
use crate::input::lines::{Flaw, Layout};
use crate::input::text::{self, Block, LineReader, Mode};
use crate::input::{self, Draft, Sink};
use crate::output::{Output, print_error};
use crate::settings::warn;
use crate::signal::Signal;

/// Records between updates of the progress bar.
const STEP: u64 = 256;
/// How long a transaction waits for a signal after its input ends. Ctrl-C also kills the writer of a pipe, and the EOF
/// may arrive before the signal.
const LATE_SIGNAL: Duration = Duration::from_millis(100);

/// The format of input lines.
pub enum Reading {
    /// Text with separators.
    Lines(Layout, Mode),
    /// JSON objects.
    Json,
}

impl Reading {
    /// `None` for a blank line, unless that is a valid record.
    fn read<'l>(&self, line: &'l [u8]) -> Result<Option<Draft<'l>>, String> {
        // Concatenated files have a byte order mark at the start of a later line.
        let unmarked = line.strip_prefix(text::BOM).unwrap_or(line);
        match self.record(if matches!(self, Self::Json) { unmarked } else { line }) {
            Err(_) if unmarked.trim_ascii().is_empty() => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    fn record<'l>(&self, line: &'l [u8]) -> Result<Draft<'l>, String> {
        match self {
            Self::Json => input::json::read(line),
            Self::Lines(layout, _) => layout.read(line).map_err(|flaw| match flaw {
                Flaw::NoHeadersDelimiter => {
                    let text = layout.headers_delimiter.as_deref().unwrap_or_default();
                    format!("there is no {text:?} behind the headers")
                }
                Flaw::NoKeySeparator => {
                    let text = layout.key_separator.as_deref().unwrap_or_default();
                    format!("there is no {text:?} between key and value")
                }
                Flaw::NoHeaderKeySeparator(header) => format!("header `{header}`: is not name=value"),
                Flaw::NullHeaderKey => "a header has no name".to_owned(),
                Flaw::NotText => "a header is not UTF-8".to_owned(),
            }),
        }
    }
}

/// Running totals of the records.
#[derive(Debug, Default)]
struct Tally {
    sent: u64,
    written: u64,
    bytes: u64,
    partitions: BTreeMap<i32, Place>,
    /// The first error and the number of failed records.
    failed: Option<(Error, u64)>,
}

/// The totals for one partition, with offsets if the broker returned them.
#[derive(Debug, Default)]
struct Place {
    first: Option<i64>,
    last: Option<i64>,
    records: u64,
}

/// Defaults applied to every record.
#[derive(Clone, Copy)]
pub struct Defaults<'j> {
    /// The key of records that have none.
    pub key: Option<&'j str>,
    /// Headers inserted before the record's own.
    pub headers: &'j [(String, String)],
    /// The partition of records that name none.
    pub partition: Option<i32>,
}

/// The state of one `milena produce` run.
pub struct Job<'j> {
    topic: &'j Topic,
    defaults: Defaults<'j>,
    producer: &'j Producer,
    max_request_size: usize,
    sink: Sink,
    bar: ProgressBar,
    deliveries: Deliveries<()>,
    tally: RefCell<Tally>,
}

impl<'j> Job<'j> {
    /// Creates a job that produces to `topic`.
    ///
    /// # Errors
    /// The default partition does not exist.
    pub fn new(
        topic: &'j Topic,
        defaults: Defaults<'j>,
        producer: &'j Producer,
        max_request_size: usize,
        sink: Sink,
    ) -> Result<Self> {
        let (deliveries, tally) = (Deliveries::new(), RefCell::default());
        let job = Self { topic, defaults, producer, max_request_size, sink, bar: bar(), deliveries, tally };
        job.check(defaults.partition)?;
        Ok(job)
    }

    fn check(&self, partition: Option<i32>) -> Result<()> {
        partition.map_or(Ok(()), |partition| check_partition(self.topic, partition))
    }

    /// Sends each line of standard input.
    ///
    /// # Errors
    /// A line that is not a record. From a file nothing was sent; from a pipe, the lines that arrived in earlier reads.
    pub async fn standard_input(&self, reading: &Reading) -> Result<()> {
        if stdin().is_terminal() && stderr().is_terminal() {
            print_error("each line is a record; Ctrl-D ends\n");
        }
        self.to_the_end(self.lines(reading)).await
    }

    /// Sends each file, or standard input for `-`, unchanged as the value of one record.
    ///
    /// # Errors
    /// A file that is missing, unreadable or too large. All regular files are checked before the first is sent.
    pub async fn files(&self, paths: &[PathBuf]) -> Result<()> {
        if paths.iter().filter(|path| text::is_stdin(path)).count() > 1 {
            return Err(usage!("--file -: standard input can be read only once"));
        }
        let reading = |path: &Path| format!("reading {}", text::name(path));
        for path in paths.iter().filter(|path| !text::is_stdin(path)) {
            self.check_file(path).with_context(|| reading(path))?;
        }
        self.to_the_end(async {
            for path in paths {
                // On another thread, so that a signal ends the wait for a pipe.
                let (owned, limit) = (path.clone(), self.max_request_size);
                let value = match tokio::task::spawn_blocking(move || text::read_bytes(&owned, limit)).await? {
                    Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Err(self.too_large()),
                    value => value.map_err(Into::into),
                };
                let value = value.with_context(|| reading(path))?;
                let draft = Draft { value: Some(Cow::Borrowed(&value)), ..Draft::default() };
                self.send(draft).await.with_context(|| text::name(path))?;
            }
            Ok(())
        })
        .await
    }

    /// Runs `work` until it finishes or a signal arrives, then waits for the outcome of every sent record. In a
    /// transaction a signal is an error, because partial input must not be committed.
    async fn to_the_end(&self, work: impl Future<Output = Result<()>>) -> Result<()> {
        let mut arrived = |(), outcome| self.arrived(outcome);
        let work = async {
            tokio::select! {
                outcome = work => outcome,
                _ = Signal::to_end() => Ok(()),
            }
        };
        let outcome = self.deliveries.during(work, &mut arrived).await;
        self.deliveries.flush(self.producer, &mut arrived).await;
        if matches!(self.sink, Sink::Transaction(_))
            && let Ok(signal) = tokio::time::timeout(LATE_SIGNAL, Signal::to_end()).await
        {
            bail!("interrupted by {}", signal.name());
        }
        outcome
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
        anyhow!("the record is larger than max.request.size ({} bytes); -X sets another limit", self.max_request_size)
    }

    /// Checks as much input as possible before it sends any: all of a file, or what has arrived from a pipe. A transaction
    /// needs no such check, because a bad line aborts it.
    async fn lines(&self, reading: &Reading) -> Result<()> {
        let checked = matches!(self.sink, Sink::Transaction(_)) || self.check_redirected_file(reading).await?;
        let mut input = self.reader(reading);
        while let Some(block) = input.next_block().await.context("reading standard input")? {
            if !checked {
                self.check_block(reading, block)?;
            }
            for (number, line) in block.lines() {
                if self.tally.borrow().failed.is_some() {
                    return Ok(());
                }
                let has_inner_cr = || line.split_last().is_some_and(|(_, start)| start.contains(&b'\r'));
                if number == 1 && matches!(reading, Reading::Lines(_, Mode::Detect)) && has_inner_cr() {
                    warn("line 1: a CR without LF does not end a line, and stays in the record");
                }
                if let Some(draft) = self.draft(reading, number, line)? {
                    self.send(draft).await.with_context(|| format!("line {number}"))?;
                }
            }
        }
        Ok(())
    }

    fn reader(&self, reading: &Reading) -> LineReader<Stdin> {
        let mode = match reading {
            Reading::Lines(_, mode) => *mode,
            Reading::Json => Mode::Text,
        };
        // JSON escapes and base64 make a line longer than its record.
        LineReader::new(tokio::io::stdin(), mode, text::MAX_BYTES.max(self.max_request_size.saturating_mul(2)))
    }

    /// If standard input is a regular file, checks all its lines, rewinds it and returns true.
    async fn check_redirected_file(&self, reading: &Reading) -> Result<bool> {
        let is_file = rustix::fs::fstat(stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file());
        let Some(start) = rustix::fs::tell(stdin()).ok().filter(|_| is_file) else { return Ok(false) };
        let mut input = self.reader(reading);
        while let Some(block) = input.next_block().await.context("reading standard input")? {
            self.check_block(reading, block)?;
        }
        rustix::fs::seek(stdin(), SeekFrom::Start(start)).context("rewinding standard input")?;
        Ok(true)
    }

    fn check_block(&self, reading: &Reading, block: Block<'_>) -> Result<()> {
        block.lines().try_for_each(|(number, line)| self.draft(reading, number, line).map(drop))
    }

    /// Parses a line, and validates the record's partition and size.
    fn draft<'l>(&self, reading: &Reading, number: u64, line: &'l [u8]) -> Result<Option<Draft<'l>>> {
        let checked = || {
            let Some(draft) = reading.read(line).map_err(anyhow::Error::msg)? else { return Ok(None) };
            self.check(draft.partition).context("the record's own partition (`jq -c 'del(.partition)'` drops it)")?;
            if draft.len() > self.max_request_size { Err(self.too_large()) } else { Ok(Some(draft)) }
        };
        checked().with_context(|| format!("line {number}"))
    }

    async fn send<'d>(&'d self, mut draft: Draft<'d>) -> Result<()> {
        if draft.key.is_none() {
            draft.key = self.defaults.key.map(|key| Cow::Borrowed(key.as_bytes()));
        }
        draft.partition = draft.partition.or(self.defaults.partition);
        let header = |(name, value): &'d (String, String)| (name.as_str().into(), Some(value.as_bytes().into()));
        draft.headers.insert_many(0, self.defaults.headers.iter().map(header));
        self.deliveries.add(draft.send(&self.sink, &self.topic.name).await?, ());
        let mut tally = self.tally.borrow_mut();
        tally.sent += 1;
        tally.bytes += draft.len() as u64;
        if tally.sent.is_multiple_of(STEP) {
            self.bar.set_message(format!("{} records, {}", HumanCount(tally.sent), HumanBytes(tally.bytes)));
            self.bar.set_position(tally.sent);
        }
        Ok(())
    }

    fn arrived(&self, outcome: Outcome) {
        let mut tally = self.tally.borrow_mut();
        match outcome {
            Ok(written) => {
                tally.written += 1;
                let place = tally.partitions.entry(written.partition).or_default();
                place.first = place.first.or(written.offset);
                place.last = written.offset.or(place.last);
                place.records += 1;
            }
            Err(error) => tally.failed.get_or_insert((error, 0)).1 += 1,
        }
    }

    /// Commits or aborts the transaction, if there is one, and reports the totals.
    ///
    /// # Errors
    /// The error in `outcome`, or that of the first failed record.
    pub async fn close(self, output: Output, outcome: Result<()>) -> Result<ExitCode> {
        self.bar.finish_and_clear();
        let tally = self.tally.into_inner();
        let well = outcome.is_ok() && tally.failed.is_none();
        let ended = match self.sink {
            Sink::Producer(_) => Ok(true),
            Sink::Transaction(transaction) if well => transaction.commit().await.map(|()| true),
            Sink::Transaction(transaction) => transaction.abort().await.map(|()| false),
        };
        match ended {
            Ok(true) => tally.report(output, &self.topic.name),
            Ok(false) => output.note("nothing was committed: the transaction was aborted"),
            // The outcome of the transaction is unknown.
            Err(_) => {}
        }
        outcome?;
        if let Some((error, count)) = tally.failed {
            let what = format!("topic {}: {count} of {} records were not written", self.topic.name, tally.sent);
            return Err(anyhow::Error::from(error).context(what));
        }
        ended.map(|_| ExitCode::SUCCESS).context("committing the transaction")
    }
}

impl Tally {
    fn report(&self, output: Output, topic: &str) {
        output.note(&format!("{} written to {topic}", counted(self.written, "record", "records")));
        if output.is_table() {
            return;
        }
        let partition = |(partition, place): (&i32, &Place)| {
            json!({
                "partition": partition,
                "records": place.records,
                "first_offset": place.first,
                "last_offset": place.last,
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
