//! Prometheus scrapes a broker, and runs the queries of the dashboard and the alert rules in `deploy/`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use milena_testkit::scrape::get;
use milena_testkit::server::process::Process;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::system;
use milena_testkit::tool::Tool;
use milena_testkit::wait::wait_for;
use milena_testkit::{cache, ports};
use serde_json::{Value, json};

use crate::{Part, Test};

/// The series that Strimzi's example dashboards and alerts take from Kafka and kafka_exporter, without the JVM's.
const STRIMZI_SERIES: &str = include_str!("../data/strimzi_series.txt");

/// The cluster id of a mirror's source, which must differ from its target's.
pub const SOURCE_CLUSTER_ID: &str = "milenatestsourceAAAAAg";

/// Starts a server, and returns it with the address of its metrics.
pub fn start(options: Options) -> Result<(Server, String)> {
    let address = format!("127.0.0.1:{}", ports::free());
    Ok((options.set("milena.metrics.listener", &address).start()?, address))
}

/// Runs one of Milena's commands against its server.
pub fn milena(server: &Server, line: &str) -> Result<()> {
    let Kind::Milena(binary) = server.kind() else { unreachable!("only Milena has these metrics") };
    system::run(Command::new(binary).args(line.split(' ')).args(["--timeout", "60", "-b", &server.addr().to_string()]))
}

pub(crate) fn tests() -> Vec<Test> {
    vec![Test::new("monitoring", Part::Default, &[Tool::Prometheus], |it| run(it.clone()))]
}

fn run(options: Options) -> Result<()> {
    let deploy = cache::repository().join("deploy");
    let mut source = options.clone().cluster_id(SOURCE_CLUSTER_ID).start()?;
    for line in ["topic create halted", "topic create promoted", "topic create copied", "perf produce copied -n 1"] {
        milena(&source, line)?;
    }
    let store = tempfile::tempdir()?;
    let options = options.set("milena.remote.storage.url", &format!("file://{}", store.path().display()));
    let key_store = cache::repository().join("crates/security/tests/data/unprotected.p12").display().to_string();
    let options = options.set("milena.rest.listener", "https://127.0.0.1:0");
    let (mut server, address) = start(options.set("listener.name.https.ssl.keystore.location", &key_store))?;
    let prometheus = Prometheus::start(server.dir(), &address, &deploy.join("alerts.yaml"))?;
    for line in [
        &format!("mirror create m --from {} --execute", source.addr()),
        "topic create t -c remote.storage.enable=true -c milena.relay.enable=true",
        "quota set --default-client-id producer_byte_rate=1e9",
        "perf produce t -n 10001",
        "consume t --last 1 -e",
        // A label that needs escaping.
        "group reset g\"\\\n --topic t --to-earliest --execute",
    ] {
        milena(&server, line)?;
    }
    ensure!(milena(&server, "topic create t").is_err(), "the dashboard needs an error");
    let _load = start_trend(&server, &prometheus)?;
    let mut queries = queries(&deploy)?;
    queries.extend(STRIMZI_SERIES.lines().map(str::to_owned));
    queries.iter().try_for_each(|query| prometheus.await_result(query))?;
    lint(server.dir(), &get(&address, "/metrics")?.1)?;
    prometheus.await_result("count(milena_mirror_lag_offsets == 0) == 3")?;
    prometheus.await_result(r#"ALERTS{alertname="MilenaConsumerLag"}"#)?;
    // A source counts as down until its first response.
    prometheus.await_result(r#"milena_mirror_source_down == 0 unless on () ALERTS{mirror="m"}"#)?;
    // The others depend on the machine.
    let alerts = prometheus.query(
        r#"ALERTS{alertname!~".*(ConsumerLag|DiskAlmostFull|DiskFillsUp|SlowProduce|Saturated|Stalls?|NodeDown)"}"#,
    )?;
    ensure!(alerts.is_empty(), "a healthy broker has alerts: {alerts:?}");
    mirror_alerts(&prometheus, &mut source, &server)?;
    slow_mirror_alerts(server.dir(), &deploy.join("alerts.yaml"))?;
    group_alerts(server.dir(), &deploy.join("alerts.yaml"))?;
    certificate_alerts(server.dir(), &deploy.join("alerts.yaml"))?;
    server.kill()?;
    prometheus.await_result(r#"ALERTS{alertname="MilenaNodeDown"}"#)?;
    Ok(())
}

/// The time left on a disk needs two minutes of steady writes. That is longer than one wait, so this awaits a part of them.
fn start_trend(server: &Server, prometheus: &Prometheus) -> Result<Process> {
    let Kind::Milena(binary) = server.kind() else { unreachable!("only Milena has these metrics") };
    milena(server, "topic create steady")?;
    let line = format!("perf produce steady -n 100000 -s 1000 -r 20 -b {}", server.addr());
    let load = Process::spawn(Command::new(binary).args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null()))?;
    prometheus.await_result(r#"kafka_topic_partition_current_offset{topic="steady"} > 1300"#)?;
    Ok(load)
}

fn mirror_alerts(prometheus: &Prometheus, source: &mut Server, target: &Server) -> Result<()> {
    let await_alert =
        |name| prometheus.await_result(&format!(r#"ALERTS{{alertname="MilenaMirror{name}",mirror="m"}}"#));
    milena(target, "mirror promote m --topic promoted --force --execute")?;
    milena(source, "perf produce promoted -n 1")?;
    milena(source, "topic delete halted")?;
    await_alert("StrandedWrites")?;
    await_alert("Halted")?;
    source.kill()?;
    await_alert("SourceDown")?;
    milena(target, "mirror pause m --execute")?;
    await_alert("Paused")
}

/// Evaluates the alerts that take minutes on given series, which have a sample each minute.
fn slow_mirror_alerts(dir: &Path, rules: &Path) -> Result<()> {
    let series = [
        ("complete_age_seconds", "behind", "0+60x80"),
        ("complete_age_seconds", "paused", "0+60x80"),
        ("complete_age_seconds", "current", "1+0x80"),
        ("paused", "behind", "0+0x80"),
        ("paused", "paused", "1+0x80"),
        ("skipped_offsets_total", "behind", "0+0x69 7+0x10"),
        ("skipped_offsets_total", "restarted", "_x70 7+0x10"),
        ("skipped_offsets_total", "current", "7+0x80"),
    ];
    let series = series.map(|(name, mirror, values)| {
        json!({"series": format!(r#"milena_mirror_{name}{{mirror="{mirror}"}}"#), "values": values})
    });
    let firing = [("Behind", "behind"), ("Paused", "paused"), ("SkippedOffsets", "behind"), ("SkippedOffsets", "restarted")]
        .map(|(name, mirror)| json!({"labels": format!(r#"{{alertname="MilenaMirror{name}",mirror="{mirror}"}}"#), "value": 1}));
    expect_firing(dir, rules, &series, r#"sum by (alertname, mirror) (ALERTS{alertstate="firing"})"#, &firing)
}

/// Only a group that has members, an old unread record and an offset that stands still is stuck.
fn group_alerts(dir: &Path, rules: &Path) -> Result<()> {
    let mut series = vec![json!({"series": "milena_share_discarded_records_total", "values": "0+0x74 3+0x5"})];
    for (group, offset, lag, seconds, members) in [
        ("stuck", "5+0x80", "9+0x80", "0+60x80", "1+0x80"),
        ("crashed", "5+0x80", "9+0x80", "0+60x80", "1+0x9 0+0x70"),
        ("backfilling", "5+1x80", "900-1x80", "90000+0x80", "1+0x80"),
        ("just-moved-here", "_x75 5+0x5", "_x75 9+0x5", "_x75 90000+0x5", "_x75 1+0x5"),
        ("marker-only", "5+0x80", "1+0x80", "0+0x80", "1+0x80"),
        ("abandoned", "5+0x80", "9+0x80", "0+60x80", "0+0x80"),
    ] {
        for (name, labels, values) in [
            ("kafka_consumergroup_current_offset", r#",topic="t",partition="0""#, offset),
            ("kafka_consumergroup_lag", r#",topic="t",partition="0""#, lag),
            ("milena_consumergroup_lag_seconds", r#",topic="t""#, seconds),
            ("kafka_consumergroup_members", "", members),
        ] {
            series.push(json!({"series": format!(r#"{name}{{consumergroup="{group}"{labels}}}"#), "values": values}));
        }
    }

    let firing =
        [r#"ConsumerStuck",consumergroup="stuck"#, r#"ConsumerStuck",consumergroup="crashed"#, "ShareRecordsDiscarded"]
            .map(|labels| json!({"labels": format!(r#"{{alertname="Milena{labels}"}}"#), "value": 1}));
    expect_firing(dir, rules, &series, r#"sum by (alertname, consumergroup) (ALERTS{alertstate="firing"})"#, &firing)
}

/// A certificate that lasts only a day is not due, although it is always about to expire.
fn certificate_alerts(dir: &Path, rules: &Path) -> Result<()> {
    let mut series = Vec::new();
    for (instance, days, is_due) in [("early", 20, 1), ("late", 2, 1), ("short-lived", 1, 0)] {
        for (name, value) in [("expiry_timestamp_seconds", days * 86_400), ("expiring", is_due)] {
            let name = format!(r#"milena_certificate_{name}{{instance="{instance}"}}"#);
            series.push(json!({"series": name, "values": format!("{value}+0x80")}));
        }
    }

    let firing = [("Expiring", "early"), ("Expiring", "late"), ("NearlyExpired", "late")].map(|(name, instance)| {
        json!({"labels": format!(r#"{{alertname="MilenaCertificate{name}",instance="{instance}"}}"#), "value": 1})
    });
    expect_firing(dir, rules, &series, r#"sum by (alertname, instance) (ALERTS{alertstate="firing"})"#, &firing)
}

fn expect_firing(dir: &Path, rules: &Path, series: &[Value], query: &str, firing: &[Value]) -> Result<()> {
    let check = json!({"expr": query, "eval_time": "80m", "exp_samples": firing});
    let test = json!({"interval": "1m", "input_series": series, "promql_expr_test": [check]});
    fs::write(dir.join("rules-test.yml"), json!({"rule_files": [rules], "tests": [test]}).to_string())?;
    system::run(Command::new("promtool").args(["test", "rules", "rules-test.yml"]).current_dir(dir))
}

/// The dashboard's queries, and those of the alerts without their thresholds.
fn queries(deploy: &Path) -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_slice(&fs::read(deploy.join("dashboard.json"))?)?;
    let targets = dashboard["panels"].as_array().context("no panels")?.iter().filter_map(|it| it["targets"].as_array());
    let panels: Vec<_> = targets.flatten().filter_map(|target| target["expr"].as_str()).collect();
    let rules = fs::read_to_string(deploy.join("alerts.yaml"))?;
    let alerts: Vec<_> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("expr: ")?.rsplitn(3, ' ').last()).collect();
    ensure!(!panels.is_empty() && alerts.len() == rules.matches("- alert:").count(), "some queries were not found");
    // This server has no samples from 15 minutes ago.
    let runnable =
        |it: &&str| it.replace("$job", "milena").replace("$__rate_interval", "5m").replace(" offset 15m", "");
    Ok(panels.iter().chain(&alerts).map(runnable).collect())
}

/// Kafka's established names break promtool's naming rules, but nothing else may.
fn lint(dir: &Path, metrics: &str) -> Result<()> {
    let mut series = std::collections::BTreeSet::new();
    let mut samples = metrics.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '));
    let repeated = samples.find(|(name, _)| !series.insert(*name));
    ensure!(repeated.is_none(), "a series is repeated: {repeated:?}");
    let file = dir.join("metrics.txt");
    fs::write(&file, metrics)?;
    let output = Command::new("promtool").args(["check", "metrics"]).stdin(File::open(file)?).output()?;
    let findings = String::from_utf8(output.stderr)?;
    let is_inherited =
        |line: &str| line.starts_with("kafka_") || (line.starts_with("milena_log_") && line.contains("camelCase"));
    ensure!(matches!(output.status.code(), Some(0 | 3)) && findings.lines().all(is_inherited), "promtool: {findings}");
    Ok(())
}

/// A Prometheus server. Dropping it kills it.
struct Prometheus {
    child: Child,
    address: String,
}

impl Prometheus {
    fn start(dir: &Path, target: &str, rules: &Path) -> Result<Self> {
        let config = json!({
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": [rules],
            "scrape_configs": [{"job_name": "milena", "static_configs": [{"targets": [target]}]}],
        });
        fs::write(dir.join("prometheus.yml"), config.to_string())?;
        system::run(Command::new("promtool").args(["check", "config", "prometheus.yml"]).current_dir(dir))?;
        let address = format!("127.0.0.1:{}", ports::free());
        let child = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address", &address])
            .arg("--log.level=error")
            .current_dir(dir)
            .stdin(Stdio::null())
            .spawn()?;
        Ok(Self { child, address })
    }

    fn query(&self, query: &str) -> Result<Vec<Value>> {
        let encoded: String = form_urlencoded::byte_serialize(query.as_bytes()).collect();
        let (_, body) = get(&self.address, &format!("/api/v1/query?query={encoded}"))?;
        serde_json::from_str::<Value>(&body)?["data"]["result"].as_array().cloned().context(body)
    }

    fn await_result(&self, query: &str) -> Result<()> {
        wait_for(query, || self.query(query)?.pop().context("no result")).map(drop)
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        _ = (self.child.kill(), self.child.wait());
    }
}
