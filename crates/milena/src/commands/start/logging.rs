//! The broker's log on standard output: its filter, and the escaping of its lines.

use std::io::{self, Write};

use anyhow::{Context, Result};
use milena_broker::log_levels::{self, LogLevels};
use milena_config::logger;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Installs the subscriber, with the levels of `MILENA_LOG`. They can be changed while the broker runs.
pub(super) fn init(directives: Option<&str>) -> Result<()> {
    let (levels, filter) = filter(directives)?;
    for name in unknown_names(directives.unwrap_or_default()) {
        let levels = "error, warn, info, debug and trace";
        crate::settings::warn(&format!(
            "MILENA_LOG: `{name}` is not a level, logger or module; the levels are {levels}"
        ));
    }
    let builder = tracing_subscriber::fmt().with_target(false).log_internal_errors(false).with_writer(|| LogLine);
    let builder = builder.with_env_filter(filter).with_filter_reloading();
    let handle = builder.reload_handle();
    builder.init();
    log_levels::install(levels, move |directives| {
        handle.reload(EnvFilter::new(directives)).expect("the global subscriber is never dropped");
    });
    Ok(())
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

/// Writes each buffer as one line of standard output; the subscriber passes a whole event at once. Text from clients
/// therefore cannot forge a line or control the terminal, whichever message contains it.
pub(super) struct LogLine;

impl Write for LogLine {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::stdout().write_all(escaped(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush()
    }
}

/// The line with a newline at its end only. Control characters, line separators and controls of the text direction are
/// written as in a Rust string.
fn escaped(line: &str) -> String {
    let mut out = String::with_capacity(line.len() + 1);
    for c in line.strip_suffix('\n').unwrap_or(line).chars() {
        if c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            out.extend(c.escape_default());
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
            let error = crate::failure::message(&filter(Some(bad)).unwrap_err());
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
            escaped("a\r\n\t\u{1b}[2J\u{9b}\u{2028}\u{202e}\n\n"),
            r"a\r\n\t\u{1b}[2J\u{9b}\u{2028}\u{202e}\n".to_owned() + "\n"
        );
        assert_eq!(escaped("größe=\"日本\" a\\b\n"), "größe=\"日本\" a\\b\n");
    }
}
