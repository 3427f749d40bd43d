//! The settings that decide how long the clients wait for a silent broker.

use anyhow::{Context, Result};
use milena_testkit::cache;

const MANUAL: &str = "docs/reference/compatibility.md";

/// For Java and for librdkafka, as are the following arrays.
const SHORT: [&str; 2] = [
    "request.timeout.ms=5000 socket.connection.setup.timeout.ms=3000",
    "request.timeout.ms=5000 socket.timeout.ms=5000 socket.connection.setup.timeout.ms=3000 reconnect.backoff.max.ms=500 \
     topic.metadata.refresh.interval.ms=2000 metadata.max.age.ms=600000 coordinator.query.interval.ms=2000",
];

/// Unless it is set, a transactional librdkafka producer derives this default from the workload's long transaction timeout.
const DEFAULT: [&str; 2] = ["", "socket.timeout.ms=60000"];

/// Longer than a scenario waits. They precede the manual's settings, so a scenario fails if those have no effect.
const ENDLESS: [&str; 2] = ["request.timeout.ms=300000", "socket.timeout.ms=300000"];

/// The first lines of the manual's code blocks.
const HEADINGS: [&str; 2] = ["# Java\n", "# librdkafka\n"];

#[derive(Debug, Clone, Copy)]
pub(crate) enum Timeouts {
    /// Short, but with a margin for Kafka on a busy machine.
    Short,
    /// The libraries' defaults.
    Default,
    /// Those that the manual recommends.
    Manual,
}

impl Timeouts {
    /// The `KEY=VALUE` arguments of the program with this index.
    pub(super) fn arguments(self, library: usize) -> Result<Vec<String>> {
        let settings = match self {
            Self::Short => SHORT[library].to_owned(),
            Self::Default => DEFAULT[library].to_owned(),
            Self::Manual => {
                let page = std::fs::read_to_string(cache::repository().join(MANUAL))?;
                let heading = HEADINGS[library];
                let block = page.split_once(heading).and_then(|(_, rest)| rest.split_once("```"));
                let (settings, _) = block.with_context(|| format!("{MANUAL} has no block with {heading:?}"))?;
                format!("{} {settings}", ENDLESS[library])
            }
        };
        Ok(settings.split_whitespace().filter(|word| word.contains('=')).map(str::to_owned).collect())
    }
}
