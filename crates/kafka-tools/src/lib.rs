//! Replacements for Kafka's tools with the same names, options, output and exit codes, so that existing scripts work.
//! This is not a stable API.
//!
//! Each tool has its own file. This module holds the tool list, the conversion of errors to Java exceptions, and exit
//! handling. The tools that administer a cluster are in `milena-kafka-admin-tools`.

mod argparse4j;
mod console_consumer;
mod console_producer;
mod consumer_perf;
mod e2e_latency;
pub mod java;
pub mod jopt_simple;
mod line_reader;
mod metrics;
mod producer_perf;
mod random;
mod replica_verification;
mod verifiable;

use std::borrow::Cow;
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

use milena_cli::connect::{Properties, properties_in};
use milena_cli::output::{escape, print, print_error};
use milena_cli::signal::Signal;
use milena_client::Error;
use milena_config::secrets::{hide_stray_lines, redact};
use milena_operations::reset::PlanError;

use self::jopt_simple::{Flag, OptionError, Options};

/// The Kafka version whose tools are emulated.
pub const VERSION: &str = "4.4.0";

/// A Kafka command-line tool.
pub struct Tool {
    /// The script name without `.sh`.
    pub name: &'static str,
    /// Runs the tool with the arguments after its name.
    pub run: fn(&[String]) -> ExitCode,
}

/// The tools that move records, by name.
pub const TOOLS: &[Tool] = &[
    Tool { name: "kafka-console-consumer", run: console_consumer::run },
    Tool { name: "kafka-console-producer", run: console_producer::run },
    Tool { name: "kafka-console-share-consumer", run: console_consumer::share::run },
    Tool { name: "kafka-consumer-perf-test", run: consumer_perf::run },
    Tool { name: "kafka-e2e-latency", run: e2e_latency::run },
    Tool { name: "kafka-producer-perf-test", run: producer_perf::run },
    Tool { name: "kafka-replica-verification", run: replica_verification::run },
    Tool { name: "kafka-share-consumer-perf-test", run: consumer_perf::share::run },
    Tool { name: "kafka-verifiable-consumer", run: verifiable::consumer::run },
    Tool { name: "kafka-verifiable-producer", run: verifiable::producer::run },
    Tool { name: "kafka-verifiable-share-consumer", run: verifiable::share_consumer::run },
];

/// Why a tool exits early.
#[derive(Debug)]
pub enum ToolError {
    /// A usage error. The message and the option list are printed to standard error.
    Usage(String),
    /// Exit code 1 without an exception. The message is printed to standard error, unless it is empty.
    Failed(String),
    /// `--version` was given.
    Version,
    /// An exception in Java.
    Exception(JavaException),
    /// A signal arrived, and the tool shut down cleanly.
    Stopped(Signal),
}

/// An exception: its class and message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JavaException {
    /// The class with its package.
    pub class: Cow<'static, str>,
    /// The result of `getMessage`.
    pub message: String,
    /// Whether an admin client future threw it, wrapped in an `ExecutionException`.
    pub from_future: bool,
    /// The input file and line that caused it.
    pub location: Option<String>,
}

impl JavaException {
    /// Escapes and redacts the message, which may quote names and values. Some tools print it on standard output.
    pub fn new(class: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self {
            class: class.into(),
            message: escape(&redact(&message.into())).into_owned(),
            from_future: false,
            location: None,
        }
    }

    /// Does not escape the message, so its line feeds and tabs are kept.
    pub fn with_layout(class: &'static str, message: String) -> Self {
        Self { message, ..Self::new(class, "") }
    }

    /// Adds the input file and line.
    pub fn at(self, location: String) -> Self {
        Self { location: Some(location), ..self }
    }

    /// Wraps the exception in a `RuntimeException`.
    pub fn wrapped(self) -> Self {
        Self { message: self.text(), class: java::RUNTIME.into(), ..self }
    }

    /// Wraps the exception that the tool catches in a `RuntimeException`.
    pub fn rethrown(self) -> Self {
        Self { message: self.caught().1, class: java::RUNTIME.into(), from_future: false, ..self }
    }

    /// An `IllegalArgumentException`.
    pub fn argument(message: impl Into<String>) -> Self {
        Self::new(java::ILLEGAL_ARGUMENT, message)
    }

    /// As Java's `toString`.
    pub fn text(&self) -> String {
        format!("{}: {}", self.class, self.message)
    }

    /// The `getMessage` and `toString` of the exception that the tool catches.
    pub fn caught(&self) -> (String, String) {
        if self.from_future {
            (self.text(), format!("{}: {}", java::EXECUTION_EXCEPTION, self.text()))
        } else {
            (self.message.clone(), self.text())
        }
    }
}

impl From<JavaException> for ToolError {
    fn from(exception: JavaException) -> Self {
        Self::Exception(exception)
    }
}

impl From<OptionError> for ToolError {
    fn from(error: OptionError) -> Self {
        Self::Exception(JavaException::new(error.class, error.message))
    }
}

impl From<Error> for ToolError {
    fn from(error: Error) -> Self {
        Self::Exception(java::exception(&error))
    }
}

impl From<PlanError> for ToolError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::NeverCommitted(partition) => Self::from(JavaException::argument(format!(
                "Cannot shift offset for partition {partition} since there is no current committed offset"
            ))),
            PlanError::Client(error) => error.into(),
        }
    }
}

/// Parses the options. No arguments, `--help` and `--version` end the tool early.
pub fn read(flags: &'static [Flag], about: &str, arguments: &[String]) -> Result<Options, ToolError> {
    let options = Options::parse(flags, arguments)?;
    if arguments.is_empty() || options.has("help") {
        return Err(ToolError::Usage(about.to_owned()));
    }
    if options.has("version") {
        return Err(ToolError::Version);
    }
    Ok(options)
}

/// Like [`read`], but also checks the `required` options and prints the usage with every error.
pub fn read_with(
    required: &[&str],
    flags: &'static [Flag],
    about: &str,
    arguments: &[String],
) -> Result<Options, ToolError> {
    let options = match read(flags, about, arguments) {
        Err(ToolError::Exception(error)) => return Err(ToolError::Usage(error.message)),
        other => other?,
    };
    let missing: Vec<&str> = required.iter().filter(|name| !options.has(name)).copied().collect();
    match missing[..] {
        [] => Ok(options),
        _ => Err(ToolError::Usage(format!("Missing required option(s) [{}]", missing.join(", ")))),
    }
}

/// Rejects servers that are not host:port, as Kafka's producer and consumer tools do.
fn check_servers(servers: Option<&str>) -> Result<(), ToolError> {
    let is_port = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let is_server = |text: &str| text.rsplit_once(':').is_some_and(|(_, port)| is_port(port));
    match servers.filter(|servers| !servers.trim().is_empty()) {
        None => Err(ToolError::Usage("Error while validating the bootstrap address\n".to_owned())),
        Some(servers) if servers.split(',').all(is_server) => Ok(()),
        Some(_) => Err(ToolError::Usage("Please provide valid host:port like host1:9091,host2:9092\n".to_owned())),
    }
}

/// Collects configs from the options that name properties files, then from the `key=value` options.
fn properties(options: &Options, files: &[&str], values: &[&str]) -> Result<Properties, ToolError> {
    let mut properties = Properties::new();
    for name in files {
        if let Some(path) = options.value(name)? {
            properties.extend(properties_in(Path::new(path)).map_err(|error| java::config(&error))?);
        }
    }
    properties.extend(values.iter().flat_map(|name| pairs(&options.values(name))));
    Ok(properties)
}

/// Reads a properties file that is not a client config, without resolving config provider references.
pub fn literal_properties(path: &str) -> Result<Properties, JavaException> {
    let entries = milena_config::properties::read(Path::new(path)).map_err(|error| match error.kind() {
        ErrorKind::NotFound => JavaException::new(java::NO_SUCH_FILE, path),
        _ => JavaException::new(java::IO_EXCEPTION, format!("{path}: {error}")),
    })?;
    Ok(hide_stray_lines(entries).into_iter().map(|entry| (entry.name, entry.value)).collect())
}

/// Parses `key=value` pairs. A missing value is empty.
fn pairs(texts: &[&str]) -> Properties {
    let pair = |text: &&str| {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        (key.to_owned(), value.to_owned())
    };
    texts.iter().map(pair).collect()
}

/// Fails if any of these options is missing.
pub fn require(options: &Options, names: &[&str]) -> Result<(), ToolError> {
    match names.iter().find(|name| !options.has(name)) {
        Some(name) => Err(ToolError::Usage(format!("Missing required argument \"[{name}]\""))),
        None => Ok(()),
    }
}

/// Requires exactly one of two options.
fn one_of(options: &Options, [one, other]: [&str; 2]) -> Result<(), ToolError> {
    match options.has(one) == options.has(other) {
        true => {
            Err(ToolError::Usage(format!("Exactly one of the following arguments is required: [{one}], [{other}]")))
        }
        false => Ok(()),
    }
}

/// Rejects `used` in combination with any of `others`.
pub fn reject_combination(options: &Options, used: &str, others: &[&str]) -> Result<(), ToolError> {
    match others.iter().find(|other| options.has(used) && options.has(other)) {
        Some(other) => Err(ToolError::Usage(format!("Option \"[{used}]\" can't be used with option \"[{other}]\""))),
        None => Ok(()),
    }
}

/// Converts a tool's outcome to an exit code. `report` prints an exception in the tool's format and returns its code.
pub fn end(outcome: Result<(), ToolError>, flags: &[Flag], report: impl FnOnce(JavaException) -> u8) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(ToolError::Usage(message)) => {
            print_error(&format!("{message}\n{}", jopt_simple::usage(flags)));
            ExitCode::FAILURE
        }
        Err(ToolError::Failed(message)) => {
            if !message.is_empty() {
                print_error(&format!("{message}\n"));
            }
            ExitCode::FAILURE
        }
        Err(ToolError::Version) => {
            print(&format!("{VERSION}\n"));
            ExitCode::SUCCESS
        }
        Err(ToolError::Exception(mut exception)) => {
            let location = exception.location.take();
            let code = report(exception);
            // Printed in place of Java's stack trace, so that the message stays identical to Kafka's for scripts.
            if let Some(location) = location {
                print_error(&format!("\tat {}\n", escape(&location)));
            }
            code.into()
        }
        Err(ToolError::Stopped(signal)) => signal.code().into(),
    }
}

/// A `report` for [`end`] that prints only the exception's message.
pub fn report_message(exception: JavaException) -> u8 {
    print_error(&format!("{}\n", exception.message));
    1
}

/// A consumer with the defaults of Kafka's, which differ from the client's.
pub fn consumer(client: &milena_client::Client) -> milena_client::ConsumerBuilder {
    use milena_client::{IsolationLevel, OffsetReset};
    client.consumer().isolation_level(IsolationLevel::ReadUncommitted).offset_reset(OffsetReset::Latest)
}

/// The system time in milliseconds since the epoch.
pub fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
