//! The names of a server's tiered storage metrics, as the JMX exporter spells them.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use milena_testkit::server::{Kind, Options};
use milena_testkit::{oracle, scrape};

use crate::system;

const MBEANS: [&str; 3] = [
    "kafka.server:type=BrokerTopicMetrics,name=*Remote*,*",
    "kafka.server:type=DelayedRemote*,*",
    "kafka.log.remote:*",
];

/// Serves JMX or `/metrics` on a loopback port.
pub(super) fn expose(options: Options, port: u16) -> Options {
    if matches!(options.kind(), Kind::Milena(_)) {
        return options.set("milena.metrics.listener", &format!("127.0.0.1:{port}"));
    }
    let flags = [&format!("port={port}"), "host=127.0.0.1", "authenticate=false", "ssl=false"];
    let flags = flags.map(|flag| format!("-Dcom.sun.management.jmxremote.{flag}")).join(" ");
    options.under(&["env", &format!("JAVA_TOOL_OPTIONS={flags} -Djava.rmi.server.hostname=127.0.0.1")])
}

/// Milena's names include those of its other metrics.
pub(super) fn read(kind: &Kind, port: u16) -> Result<Vec<String>> {
    let Kind::Kafka(libs) = kind else {
        let (_, metrics) = scrape::get(&format!("127.0.0.1:{port}"), "/metrics")?;
        return Ok(metrics.lines().filter_map(|line| line.split([' ', '{']).next()).map(str::to_owned).collect());
    };
    let mut tool = oracle::java(libs, 128);
    tool.args(["org.apache.kafka.tools.JmxTool", "--one-time", "true", "--report-format", "properties", "--jmx-url"]);
    tool.arg(format!("service:jmx:rmi:///jndi/rmi://127.0.0.1:{port}/jmxrmi"));
    let output = system::output(tool.args(MBEANS.into_iter().flat_map(|pattern| ["--object-name", pattern])))?;
    let names: BTreeSet<_> = output.lines().filter_map(exported).collect();
    ensure!(!names.is_empty(), "Kafka reports no metric: {output}");
    Ok(names.into_iter().collect())
}

/// The name for a line `DOMAIN:KEY=VALUE,…:ATTRIBUTE=VALUE`.
fn exported(line: &str) -> Option<String> {
    let (domain, rest) = line.split_once(':')?;
    let key = |prefix| rest.split([',', ':']).find_map(|pair| pair.strip_prefix(prefix));
    let name = format!("{domain}_{}_{}", key("type=")?, key("name=")?);
    Some(name.replace('.', "_").replace("PerSec", "_total").to_lowercase())
}
