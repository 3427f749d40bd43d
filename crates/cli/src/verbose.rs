//! `--verbose`: the client's log on standard error.

use std::io;

use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::output::{escape, print_error};

/// Logs connections, retries, and each request with its duration. The first call prints `summary`.
pub(crate) fn enable(summary: &str) {
    let log = tracing_subscriber::fmt().with_max_level(LevelFilter::DEBUG).with_span_events(FmtSpan::CLOSE);
    if log.with_target(false).with_writer(|| EscapedLine).try_init().is_ok() {
        print_error(&format!("milena: {}\n", escape(summary)));
    }
}

/// Gets each event in one write.
struct EscapedLine;

impl io::Write for EscapedLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        print_error(&format!("{}\n", escape(String::from_utf8_lossy(line).trim_end())));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
