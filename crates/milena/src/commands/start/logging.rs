//! The broker's log on standard output: its filter, its format, and the escaping of its lines.

mod json;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail};
use milena_broker::log_levels::{self, LogLevels};
use milena_cli::output::{ERROR_FORMAT, WARNING_PREFIX, needs_escape, print_error, warn};
use milena_config::logger;
use milena_config::secrets::redact;
use tracing::{Event, Level};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent};
use tracing_subscriber::{EnvFilter, Registry};

use crate::host::sandbox;

/// Whether `MILENA_LOG_FORMAT` is `json`.
static IS_JSON: AtomicBool = AtomicBool::new(false);
static IS_ON_STDERR: AtomicBool = AtomicBool::new(false);

/// Installs the subscriber, with the levels of `MILENA_LOG`. They can be changed while the broker runs.
pub(super) fn init(directives: Option<&str>) -> Result<()> {
    match &*std::env::var("MILENA_LOG_FORMAT").unwrap_or_default().to_lowercase() {
        "" | "text" => {}
        "json" => use_json(),
        other => bail!("MILENA_LOG_FORMAT={other}: expected text or json"),
    }
    let (levels, filter) = filter(directives)?;
    for name in unknown_names(directives.unwrap_or_default()) {
        let levels = "error, warn, info, debug and trace";
        warn(&format!("MILENA_LOG: `{name}` is not a level, logger or module; the levels are {levels}"));
    }
    let builder = tracing_subscriber::fmt().log_internal_errors(false).event_format(Format).with_writer(|| LogLine);
    let builder = builder.with_env_filter(filter).with_filter_reloading();
    let handle = builder.reload_handle();
    builder.init();
    log_levels::install(levels, move |directives| {
        handle.reload(EnvFilter::new(directives)).expect("the global subscriber is never dropped");
    });
    Ok(())
}

/// Covers standard error too, because a container's log has both streams.
fn use_json() {
    IS_JSON.store(true, Ordering::Relaxed);
    _ = ERROR_FORMAT.set(|text| {
        let level = if text.starts_with(WARNING_PREFIX) { Level::WARN } else { Level::ERROR };
        json::Line::new(level, "milena", text.trim_end()).finish()
    });
    std::panic::set_hook(Box::new(|panic| {
        let trace = Some(Backtrace::capture()).filter(|trace| trace.status() == BacktraceStatus::Captured);
        let trace = trace.as_ref().map(Backtrace::to_string).unwrap_or_default();
        print_error(&format!("thread '{}' {panic}\n{trace}", std::thread::current().name().unwrap_or_default()));
    }));
}

/// The names that match no log line. The filter treats them as modules, so a misspelt level would turn the log off.
fn unknown_names(directives: &str) -> impl Iterator<Item = &str> {
    let names = directives.split(',').filter_map(|directive| directive.split('=').next()).map(str::trim);
    names.filter(|name| {
        let is_level = name.parse::<LevelFilter>().is_ok() || name.eq_ignore_ascii_case("fatal");
        !(is_level || *name == logger::ROOT || logger::exists(name) || name.starts_with("milena") || name.contains('['))
    })
}

fn filter(directives: Option<&str>) -> Result<(LogLevels, EnvFilter)> {
    let directives = directives.filter(|directives| !directives.is_empty()).unwrap_or("info");
    let levels = LogLevels::parse(directives);
    let filter = EnvFilter::try_new(levels.directives()).with_context(|| {
        format!("MILENA_LOG={directives}: expected a level, or module=level, separated by commas, such as milena_net=debug,info")
    })?;
    Ok((levels, filter))
}

/// Writes a line that no level filters.
pub(super) fn print(message: &str) -> io::Result<()> {
    let line = match IS_JSON.load(Ordering::Relaxed) {
        true => json::Line::new(Level::INFO, "milena", message).finish(),
        false => format!("{message}\n"),
    };
    write(&escaped(&line))
}

/// Moves the log to standard error.
pub(super) fn use_stderr() {
    IS_ON_STDERR.store(true, Ordering::Relaxed);
}

pub(super) fn is_on_stderr() -> bool {
    IS_ON_STDERR.load(Ordering::Relaxed)
}

fn write(line: &str) -> io::Result<()> {
    match is_on_stderr() {
        true => io::stderr().write_all(line.as_bytes()),
        false => io::stdout().write_all(line.as_bytes()),
    }
}

struct Format;

impl FormatEvent<Registry, DefaultFields> for Format {
    fn format_event(
        &self,
        context: &FmtContext<'_, Registry, DefaultFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        if !IS_JSON.load(Ordering::Relaxed) {
            return tracing_subscriber::fmt::format().with_target(false).format_event(context, writer, event);
        }
        let mut line = json::Line::new(*event.metadata().level(), event.metadata().target(), "");
        event.record(&mut line);
        writer.write_str(&line.finish())
    }
}

/// Writes each buffer as one line of standard output; the subscriber passes a whole event at once. Text from clients
/// therefore cannot forge a line or control the terminal, whichever message contains it.
struct LogLine;

impl Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut line = String::from_utf8_lossy(bytes);
        if let Some(advice) = sandbox::log_advice(&line) {
            line = with_advice(&line, &advice).into();
        }
        // JSON is redacted field by field, so that it stays valid.
        let shown = if IS_JSON.load(Ordering::Relaxed) { escaped(&line) } else { escaped(&redact(&line)) };
        write(&shown)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// Adds the field `advice` to a formatted line.
fn with_advice(line: &str, advice: &str) -> String {
    let (line, advice) = (line.trim_end(), serde_json::Value::from(advice));
    match line.strip_suffix('}').filter(|_| IS_JSON.load(Ordering::Relaxed)) {
        Some(fields) => format!("{fields},\"advice\":{advice}}}\n"),
        None => format!("{line} advice={advice}\n"),
    }
}

/// The line with a newline at its end only. Control characters, line separators and controls of the text direction are
/// written as in a Rust string, or in a JSON string.
fn escaped(line: &str) -> String {
    let mut out = String::with_capacity(line.len() + 1);
    for c in line.strip_suffix('\n').unwrap_or(line).chars() {
        if needs_escape(c) {
            match IS_JSON.load(Ordering::Relaxed) {
                true => out += &format!("\\u{:04x}", u32::from(c)),
                false => out.extend(c.escape_default()),
            }
        } else {
            out.push(c);
        }
    }
    out + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_log_filter_is_rejected() {
        let kafka = "WARN,kafka.network.RequestChannel$=DEBUG,kafka=FATAL";
        for good in [None, Some(""), Some("debug"), Some("milena_net=debug,info"), Some("[span]=debug"), Some(kafka)] {
            assert!(filter(good).is_ok(), "{good:?}");
        }
        for bad in ["foo=bar=x", "milena_net=loud"] {
            let error = milena_cli::failure::message(&filter(Some(bad)).unwrap_err());
            assert!(error.starts_with(&format!("MILENA_LOG={bad}: expected a level")), "{error}");
        }
    }

    #[test]
    fn misspelt_levels_and_loggers_are_found() {
        let directives = "warning, WARN,,root=fatal,milena_net=debug,kafka.request.loger=debug,kafka.server=info";
        assert_eq!(unknown_names(directives).collect::<Vec<_>>(), ["warning", "kafka.request.loger"]);
    }

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(
            escaped("a\r\n\t\u{1b}[2J\u{9b}\u{2028}\u{202e}\u{200f}\n\n"),
            r"a\r\n\t\u{1b}[2J\u{9b}\u{2028}\u{202e}\u{200f}\n".to_owned() + "\n"
        );
        assert_eq!(escaped("größe=\"日本\" a\\b\n"), "größe=\"日本\" a\\b\n");
    }
}
