//! The manual is true of the binary: the commands of its start pages work, and it lists the metrics that a node has.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;

use milena_testkit::generated::{assert_current, cell};
use milena_testkit::scrape::get;
use milena_testkit::{cache, ports};
use tempfile::TempDir;

use super::monitoring::monitored;
use super::nodes::Process;
use super::*;

/// A reader's terminals, in one directory. Only the ports differ from those of the pages, which may be taken.
struct Reader {
    dir: TempDir,
    address: String,
    controller: String,
    node: Option<Process>,
    output: String,
}

impl Reader {
    /// Saves each `properties` block of these pages, and runs each line of their `sh` blocks.
    fn follow(pages: &[&str]) -> String {
        let [address, controller] = [ports::free(), ports::free()].map(|port| format!("localhost:{port}"));
        let mut reader = Self { dir: TempDir::new().unwrap(), address, controller, node: None, output: String::new() };
        for page in pages {
            let text = fs::read_to_string(cache::repository().join(page)).unwrap();
            let text = text.replace("localhost:9092", &reader.address).replace("localhost:9093", &reader.controller);
            for block in text.split("```").skip(1).step_by(2) {
                match block.split_once('\n').unwrap() {
                    ("properties", file) => fs::write(reader.dir.path().join("server.properties"), file).unwrap(),
                    ("sh", lines) => lines.lines().for_each(|line| reader.enter(line)),
                    _ => {}
                }
            }
        }
        reader.output
    }

    fn enter(&mut self, line: &str) {
        // A reader stops the first node before preparing the second.
        if line.contains("--config")
            && let Some(node) = self.node.take()
        {
            node.stop();
        }

        if let Some(arguments) = line.strip_prefix("milena start") {
            let listeners = format!("PLAINTEXT://{}", self.address);
            let mut variables = vec![("KAFKA_MILENA_CONSOLE_LISTENER", ""), ("KAFKA_MILENA_METRICS_LISTENER", "")];
            variables.extend(arguments.is_empty().then_some(("KAFKA_LISTENERS", &*listeners)));
            self.node = Some(Process::spawn_with(self.dir.path(), arguments, &variables).ready());
            return;
        }

        let path = format!("{}:{}", Path::new(binary()).parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut shell = isolated("sh");
        shell
            .args(["-c", line])
            .current_dir(&self.dir)
            .env("PATH", path)
            .env("MILENA_BOOTSTRAP_SERVERS", &self.address);
        let output = shell.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);

        // This machine's disk and limits are no fault of the page.
        let is_own_error = |line: &str| line.starts_with("error") && !line.contains("disk space");
        let has_only_findings = line.starts_with("milena doctor") && printed.contains(" error");
        assert!(
            output.status.success() || (has_only_findings && !printed.lines().any(is_own_error)),
            "{line}: {output:?}"
        );
        self.output += &printed;
    }
}

#[test]
fn the_quick_start_of_the_readme_works() {
    check_quick_start("README.md");
}

#[test]
fn the_quick_start_of_the_previous_release_works() {
    check_quick_start("crates/milena/tests/data/manual/quick-start.md");
}

fn check_quick_start(page: &str) {
    let output = Reader::follow(&[page]);
    assert!(output.contains("\n9\n10\norders\n"), "{output}");
}

#[test]
fn the_commands_of_the_start_pages_work() {
    check_start_pages(&["docs/start/install.md", "docs/start/from-kafka.md"]);
}

#[test]
fn the_start_pages_of_the_previous_release_work() {
    check_start_pages(&["crates/milena/tests/data/manual/start-pages.md"]);
}

fn check_start_pages(pages: &[&str]) {
    let output = Reader::follow(pages);
    assert!(output.contains("\n9\n10\n"), "{output}");

    let settings: Vec<_> = output.lines().filter(|line| line.contains(" settings ")).collect();
    assert!(matches!(settings[..], [only] if only.starts_with("ok")), "{output}");
}

/// The system test of the frameworks runs that file.
#[test]
fn the_pytest_example_of_the_start_pages_is_the_tested_one() {
    let read = |file| fs::read_to_string(cache::repository().join(file)).unwrap();
    assert!(
        read("docs/start/testing.md").contains(&format!("```python\n{}```", read("examples/pytest/test_orders.py")))
    );
}

#[test]
fn a_man_page_has_the_values_of_its_options_and_the_lines_of_its_examples() {
    let dir = TempDir::new().unwrap();
    assert!(isolated(binary()).arg("man").arg(dir.path()).status().unwrap().success());

    let page = fs::read_to_string(dir.path().join("milena-topic-create.1")).unwrap().replace("\\-", "-");
    let synopsis = page.split(".SH ").find(|section| section.starts_with("SYNOPSIS")).unwrap();
    assert!(synopsis.contains("[--partitions <PARTITIONS>]") && synopsis.contains("<TOPICS>"), "{synopsis}");

    let page = fs::read_to_string(dir.path().join("milena-produce.1")).unwrap();
    assert!(page.contains(".nf\nExamples:\n  milena produce") && page.matches("Examples:").count() == 1, "{page}");
}

const METRICS_HEAD: &str = "\
# Metric names

<!-- Generated from a scrape: cargo xtask regenerate -->

These are the metrics of a combined node with an object store, a schema registry, an audit log, a mirror, a certificate, a quota and a
group. [Metrics and probes](metrics.md) has their labels, and the names that clients' telemetry gets.

| name | type | meaning |
|---|---|---|
";

/// The metrics that appear last: each with the first sample of its feature.
const LATE_METRICS: [&str; 7] = [
    "kafka_consumergroup_lag",
    "kafka_log_remote_remotelogmanager_retentionsizeinpercent",
    "kafka_server_quota_byte_rate",
    "kafka_server_quota_request_time",
    "milena_mirror_lag_offsets",
    "milena_registry_up",
    "milena_remote_rpo_seconds",
];

#[test]
fn the_reference_has_every_metric() {
    let source = Options::new(Kind::Milena(binary().into())).cluster_id("milenatestsourceAAAAAg").start().unwrap();
    run(&source, "topic create copied");

    let dir = TempDir::new().unwrap();
    let registry = format!("127.0.0.1:{}", ports::free());
    let (server, address) = monitored(&[
        ("milena.remote.storage.url", &format!("file://{}", dir.path().join("store").display())),
        ("milena.audit.log", dir.path().join("audit.log").to_str().unwrap()),
        ("milena.registry.listener", &registry),
        ("milena.rest.listener", "https://127.0.0.1:0"),
        (
            "listener.name.https.ssl.keystore.location",
            concat!(env!("CARGO_MANIFEST_DIR"), "/../security/tests/data/unprotected.p12"),
        ),
        ("offsets.topic.num.partitions", "1"),
    ]);
    milena_testkit::registry::await_ready(&registry).unwrap();
    for line in [
        &format!("mirror create m --from {} --execute", source.addr()),
        "topic create t -c remote.storage.enable=true -c milena.relay.enable=true",
        "quota set --default-client-id producer_byte_rate=1e9 request_percentage=1000",
        "group reset g --topic t --to-earliest --execute",
        "perf produce t -n 10",
    ] {
        run(&server, line);
    }

    let metrics = wait_for("the metrics of all features", || {
        let metrics = get(&address, "/metrics")?.1;
        let missing = LATE_METRICS.iter().find(|name| !metrics.contains(&format!("# TYPE {name} ")));
        ensure!(missing.is_none(), "{missing:?} is missing");
        Ok(metrics)
    });
    let metrics = metrics.unwrap();

    let comments = |kind| metrics.lines().filter_map(move |line| line.strip_prefix(kind)?.split_once(' '));
    let types: BTreeMap<_, _> = comments("# TYPE ").collect();
    let mut page = METRICS_HEAD.to_owned();
    for (name, help) in comments("# HELP ") {
        writeln!(page, "| `{name}` | {} | {} |", types[name], cell(help)).unwrap();
    }
    assert_current("docs/reference/metric-names.md", &page);
}
