//! Runs commands and tools against a broker, including long-running ones that a signal stops.

mod application_files;
mod apply;
mod audit;
mod authorization;
mod broker_log;
mod clients;
mod connecting;
mod console;
mod consuming;
mod copying;
mod defaults;
mod deletions;
mod doctor;
mod ephemeral;
mod escaping;
mod file_modes;
mod group_types;
mod healing;
mod hidden_topics;
#[cfg(target_os = "linux")]
mod host;
mod image;
mod input;
mod inventory;
mod joining;
mod kafka_storage;
mod lag;
mod local_cluster;
mod manual;
mod membership;
mod metadata_shell;
mod mirroring;
#[path = "../../../schema/tests/suite/mock.rs"]
mod mock;
mod monitoring;
mod nodes;
mod operations;
mod overview;
mod placement;
mod policies;
mod positions;
mod redrive;
mod released_data;
mod rest;
mod restore;
mod schemas;
mod security;
#[cfg(target_os = "linux")]
mod server_scripts;
mod share_waits;
mod signals;
mod slips;
mod subjects;
mod telemetry;
mod tiers;
mod times;
mod validation;
mod warnings;

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use milena_testkit::server::{Kind, Options, Server, process};
use milena_testkit::wait::{arm_watchdog, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// A timeout that only a hang reaches.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A pipe without a reader. A child that another test spawns can hold the reading end until `exec`.
fn closed_pipe() -> std::io::PipeWriter {
    let (_, mut writer) = std::io::pipe().expect("a pipe");
    wait_until("the pipe to close", || writer.write(b"x").is_err());
    writer
}

/// Gives the calling test its deadline, and enough file descriptors for brokers in this process.
fn prepare_test() {
    arm_watchdog();
    milena_testkit::raise_open_file_limit();
}

/// The path of the binary under test. Any wait for it can hang, so this also gives the calling test its deadline.
fn binary() -> &'static str {
    prepare_test();
    env!("CARGO_BIN_EXE_milena")
}

/// A command that sees neither the user's profiles nor the user's default cluster.
fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env("XDG_CONFIG_HOME", concat!(env!("CARGO_TARGET_TMPDIR"), "/no-profiles"));
    command.env_remove("MILENA_PROFILE").env_remove("MILENA_BOOTSTRAP_SERVERS");
    command
}

fn server() -> Server {
    Options::new(Kind::Milena(binary().into())).start().expect("a broker")
}

/// Builds a command, with `{at}` replaced by the `--bootstrap-server` option.
fn command(server: &Server, line: &str) -> Command {
    let address = server.addr().to_string();
    let mut command = isolated(binary());
    command.env("MILENA_BOOTSTRAP_SERVERS", &address);
    command.args(line.replace("{at}", &format!("--bootstrap-server {address}")).split_whitespace());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command that must succeed, and returns its standard output.
fn run(server: &Server, line: &str) -> String {
    let output = command(server, line).output().expect("milena runs");
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Creates a topic and produces one record for each line.
fn topic(server: &Server, name: &str, partitions: u32, lines: &str) {
    run(server, &format!("topic create {name} -p {partitions}"));
    produce(server, &format!("{name} -p 0"), lines);
}

fn produce(server: &Server, arguments: &str, lines: &str) {
    let mut child =
        command(server, &format!("produce {arguments}")).stdin(Stdio::piped()).spawn().expect("milena runs");
    child.stdin.take().expect("a pipe").write_all(lines.as_bytes()).expect("stdin is open");
    let output = child.wait_with_output().expect("the process exits");
    assert!(output.status.success(), "{output:?}");
}

/// Reads the first lines of a command's output and leaves it running.
fn lines(child: &mut Child, count: usize) -> Vec<String> {
    let mut out = child.stdout.take().expect("a pipe");
    let mut text = BufReader::with_capacity(1, &mut out);
    let lines = (0..count).map(|_| {
        let mut line = String::new();
        text.read_line(&mut line).expect("UTF-8");
        line.trim_end().to_owned()
    });
    let lines = lines.collect();
    child.stdout = Some(out);
    lines
}

/// Copies a child's piped standard error to the test's output, which libtest shows only after a failure. The thread
/// returns the whole text.
fn capture_stderr(child: &mut Child) -> std::thread::JoinHandle<String> {
    let stderr = BufReader::new(child.stderr.take().expect("a pipe"));
    std::thread::spawn(move || {
        let mut text = String::new();
        for line in stderr.split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line) + "\n";
            eprint!("{line}");
            text.push_str(&line);
        }
        text
    })
}

fn terminate(child: Child) -> Output {
    kill_process(Pid::from_child(&child), Signal::TERM).expect("the process is running");
    finish(child)
}

/// Waits for a command to exit. It must neither hang nor crash.
fn finish(mut child: Child) -> Output {
    let hangs = wait_for("the exit", || child.try_wait()?.context("it still runs")).is_err();
    if hangs {
        child.kill().expect("the process is running");
    }
    let output = child.wait_with_output().expect("the process exits");
    assert!(!hangs, "the command did not exit: {output:?}");

    // A tool with nothing to clean up has no handler for SIGTERM.
    let was_killed = output.status.signal().is_some_and(|signal| signal != Signal::TERM.as_raw());
    let has_panicked =
        [&output.stdout, &output.stderr].iter().any(|text| String::from_utf8_lossy(text).contains("panicked at"));
    assert!(!was_killed && !has_panicked && output.status.code() != Some(101), "the command crashed: {output:?}");
    output
}

/// The log end offset of the only partition of topic `t`.
fn end_offset(server: &Server) -> u64 {
    run(server, "kafka-get-offsets {at} --topic t").trim().trim_start_matches("t:0:").parse().expect("an offset")
}

/// The committed offset of the only partition of a group, and how many members it has.
fn group(server: &Server, name: &str) -> (Value, usize) {
    let json = run(server, &format!("group describe {name} -o json"));
    let groups: Value = serde_json::from_str(&json).expect("JSON");
    (groups[0]["offsets"][0]["committed"].clone(), groups[0]["members"].as_array().expect("a list").len())
}

#[test]
fn a_console_consumer_that_is_terminated_commits_and_leaves_its_group() {
    let server = server();
    topic(&server, "t", 1, "one\ntwo\nthree\n");
    let line = "kafka-console-consumer {at} --topic t --group g --from-beginning --enable-systest-events";
    let mut consumer = command(&server, line).spawn().expect("milena runs");
    assert_eq!(lines(&mut consumer, 3), ["one", "two", "three"]);
    let output = terminate(consumer);
    assert_eq!(output.status.code(), Some(143), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "shutdown_complete\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("Processed a total of 3 messages\n"), "{output:?}");
    assert_eq!(group(&server, "g"), (3.into(), 0));
}

#[test]
fn a_consumer_that_is_terminated_commits_and_leaves_its_group() {
    let server = server();
    topic(&server, "t", 1, "one\ntwo\n");
    let mut consumer = command(&server, "consume t -g g --from beginning").spawn().expect("milena runs");
    assert_eq!(lines(&mut consumer, 2), ["one", "two"]);
    assert!(terminate(consumer).status.success());
    assert_eq!(group(&server, "g"), (2.into(), 0));
}

#[test]
fn a_second_signal_ends_a_consumer_whose_standard_output_is_blocked() {
    let server = server();
    // One record that is larger than the pipe buffer.
    topic(&server, "t", 1, &"x".repeat(900_000));
    for line in ["consume t --from beginning", "kafka-console-consumer {at} --topic t --from-beginning"] {
        let mut consumer = command(&server, line).spawn().expect("milena runs");
        let mut out = consumer.stdout.take().expect("a pipe");
        out.read_exact(&mut [0]).expect("the output has begun");
        kill_process(Pid::from_child(&consumer), Signal::INT).expect("the process is running");
        let output = terminate(consumer);
        assert!(matches!(output.status.code(), Some(130 | 143)), "{line}: {output:?}");
        assert!(!String::from_utf8_lossy(&output.stderr).contains("no clean shutdown"), "{line}: {output:?}");
    }
}

#[test]
fn records_written_to_a_closed_pipe_are_not_committed() {
    let server = server();
    topic(&server, "t", 1, "one\ntwo\n");
    for (name, line) in [
        ("g", "consume t -g g --from beginning"),
        ("h", "kafka-console-consumer {at} --topic t --group h --from-beginning"),
    ] {
        let status = command(&server, line).stdout(closed_pipe()).status().expect("milena runs");
        assert!(status.success());
        assert_eq!(group(&server, name), (0.into(), 0), "{line}");
    }
}

#[test]
fn a_message_that_cannot_be_printed_is_the_last_that_is_committed() {
    let server = server();
    topic(&server, "t", 1, "12345678\nfour\n12345678\n");
    let line = "kafka-console-consumer {at} --topic t --group g --from-beginning \
                --value-deserializer org.apache.kafka.common.serialization.LongDeserializer";
    let output = command(&server, line).output().expect("milena runs");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "3544952156018063160\n");
    assert!(String::from_utf8_lossy(&output.stderr).contains("Processed a total of 2 messages\n"), "{output:?}");
    assert_eq!(group(&server, "g"), (2.into(), 0));
}

#[test]
fn a_console_producer_that_is_terminated_writes_what_it_has_read() {
    let server = server();
    topic(&server, "t", 1, "");
    // A full batch is sent at once; the last line lingers in the next batch.
    let line = "kafka-console-producer {at} --topic t --timeout 600000 --batch-size 1000";
    let mut producer = command(&server, line).stdin(Stdio::piped()).spawn().expect("milena runs");
    let mut input = producer.stdin.take().expect("a pipe");
    let long = "x".repeat(900);
    input.write_all(format!("{long}\n{long}\n").as_bytes()).expect("stdin is open");
    wait_until("the records", || end_offset(&server) == 1);
    let output = terminate(producer);
    assert_eq!(output.status.code(), Some(143), "{output:?}");
    assert_eq!(end_offset(&server), 2);
}

#[test]
fn a_console_consumer_without_group_finds_partitions_and_topics_that_are_new() {
    let server = server();
    topic(&server, "t1", 1, "one\n");
    let often = "--from-beginning --command-property metadata.max.age.ms=200";
    let mut one =
        command(&server, &format!("kafka-console-consumer {{at}} --topic t1 {often}")).spawn().expect("milena runs");
    let mut all =
        command(&server, &format!("kafka-console-consumer {{at}} --include t.* {often}")).spawn().expect("milena runs");
    assert_eq!((lines(&mut one, 1), lines(&mut all, 1)), (vec!["one".to_owned()], vec!["one".to_owned()]));
    run(&server, "topic alter t1 -p 2");
    produce(&server, "t1 -p 1", "two\n");
    assert_eq!((lines(&mut one, 1), lines(&mut all, 1)), (vec!["two".to_owned()], vec!["two".to_owned()]));
    topic(&server, "t2", 1, "three\n");
    assert_eq!(lines(&mut all, 1), ["three"]);
    for consumer in [one, all] {
        assert_eq!(terminate(consumer).status.code(), Some(143));
    }
}

#[test]
fn an_interrupted_producer_reports_the_records_written() {
    let server = server();
    topic(&server, "t", 1, "");
    let mut producer = command(&server, "produce t -X linger.ms=600000 -X batch.size=1000")
        .stdin(Stdio::piped())
        .spawn()
        .expect("milena runs");
    let mut input = producer.stdin.take().expect("a pipe");
    let long = "x".repeat(900);
    input.write_all(format!("{long}\n{long}\n").as_bytes()).expect("stdin is open");
    wait_until("the records", || end_offset(&server) == 1);
    let output = terminate(producer);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "2 records written to t\n");
}

#[test]
fn a_transaction_that_is_interrupted_is_aborted() {
    let server = server();
    topic(&server, "t", 1, "");
    let mut producer =
        command(&server, "produce t -X transactional.id=i").stdin(Stdio::piped()).spawn().expect("milena runs");
    let mut input = producer.stdin.take().expect("a pipe");
    input.write_all(b"half\n").expect("stdin is open");
    wait_until("the records", || end_offset(&server) == 1);
    let describe = || serde_json::from_str::<Value>(&run(&server, "txn describe i -o json")).expect("JSON")[0].take();
    assert!(describe()["running_ms"].is_number());
    assert_eq!(terminate(producer).status.code(), Some(1));
    wait_until("the abort", || describe()["state"] == "CompleteAbort");
    assert_eq!(describe()["running_ms"], Value::Null);
    assert_eq!(run(&server, "consume t --from beginning -e --committed"), "");
}

#[test]
fn a_group_without_a_coordinator_times_out() {
    let options = Options::new(Kind::Milena(binary().into()));
    let server = options.set("offsets.topic.replication.factor", "3").start().expect("a broker");
    let output = command(&server, "consume t -g x --timeout 0.5").output().expect("milena runs");
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert!(output.stderr.starts_with(b"milena: the coordinator of group x: "), "{output:?}");
}

#[test]
fn a_tool_warns_of_an_unreachable_broker() {
    let mut tool = isolated(binary());
    tool.args(["kafka-topics", "--bootstrap-server", "localhost:1", "--list"]);
    let mut tool = tool.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("milena runs");
    let mut line = String::new();
    BufReader::new(tool.stderr.as_mut().expect("a pipe")).read_line(&mut line).expect("UTF-8");
    terminate(tool);
    assert!(line.starts_with("WARN no connection to localhost:1"), "{line}");
}

#[test]
fn common_mistakes_get_a_helpful_message() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    run(&server, "consume t -g g --from beginning -c 1");
    for (line, code, hint) in [
        // Kafka's tool also exits with 1.
        ("kafka-cluster --help", 1, "Unregister a broker."),
        ("produce t:0", 2, "`milena produce t -p 0`"),
        ("consume t:0 -g g", 1, "Invalid topics: [t:0]"),
        ("start server.properties", 2, "--config server.properties"),
        ("doctor --data-dir /nowhere", 1, "automatically"),
        ("config unset topic t nope", 4, "has no configuration nope"),
        ("config set broker 1 log.retension.ms=1", 4, "has no configuration log.retension.ms"),
        ("config set broker default log.retention.ms=86400000", 0, "changed"),
        ("topic delete __consumer_offsets", 1, "--internal"),
        ("topic delete __consumer_offsets --internal", 0, "deleted"),
    ] {
        let output = command(&server, line).output().expect("milena runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        assert!(output.status.code() == Some(code) && text.contains(hint), "{line}: {}: {text}", output.status);
    }
}

#[test]
fn perf_commands_report_records_and_latencies() {
    let server = server();
    topic(&server, "t", 2, "one\ntwo\nthree\n");
    let report = |line: &str| -> Value { serde_json::from_str(&run(&server, line)).expect("JSON") };
    let read = report("perf consume t -o json");
    assert_eq!(read["records"], 3, "{read}");
    assert!(read["max_ms"].as_f64() > Some(0.0), "{read}");
    assert_eq!(report("perf consume t:1 -o json")["records"], 0);
    let round_trips = report("perf e2e t -n 20 -s 0 -o json");
    assert_eq!(round_trips["records"], 20, "{round_trips}");
    assert!(round_trips["p50_ms"].as_f64() <= round_trips["p99_ms"].as_f64(), "{round_trips}");
    assert_eq!(report("perf produce t -n 10 -o json")["records"], 10);
    assert_eq!(report("perf consume t -o json")["records"], 33);
}

#[test]
fn a_perf_command_that_fails_at_its_first_record_prints_no_results() {
    let server = server();
    run(&server, "topic create t -c max.message.bytes=100");
    for line in ["perf produce t -n 1", "perf e2e t -n 1"] {
        let output = command(&server, line).output().expect("milena runs");
        assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("MESSAGE_TOO_LARGE"), "{output:?}");
    }
}

#[test]
fn acks_may_be_given_as_minus_one() {
    let server = server();
    topic(&server, "t", 1, "");
    produce(&server, "t -a -1", "one\n");
    run(&server, "perf produce t -n 1 -a -1");
    run(&server, "perf e2e t -n 1 -a -1");
    assert_eq!(end_offset(&server), 3);
}

#[test]
fn an_unknown_config_is_rejected() {
    let server = server();
    topic(&server, "t", 1, "");
    for line in ["produce t", "consume t -e", "perf produce t -n 1", "perf consume t", "perf e2e t -n 1"] {
        let output = command(&server, &format!("{line} -X linger.mss=5")).output().expect("milena runs");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            !output.status.success() && text.starts_with("milena: --property linger.mss: not a config of"),
            "{text}"
        );
    }
    run(&server, "perf e2e t -n 1 -X linger.ms=1 -X fetch.max.wait.ms=10");
}

#[test]
fn a_stopped_perf_command_reports_its_partial_results() {
    let server = server();
    topic(&server, "t", 1, "");
    for line in ["perf produce t -r 20 -o json", "perf e2e t -r 20 -o json"] {
        let before = end_offset(&server);
        let measurement = command(&server, line).spawn().expect("milena runs");
        // A round trip is counted before the next one begins.
        wait_until("the records", || end_offset(&server) >= before + 2);
        let output = terminate(measurement);
        assert!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        let (records, written) = (report["records"].as_u64().expect("a number"), end_offset(&server) - before);
        assert!((written - 1..=written).contains(&records), "{written} were written: {report}");
    }
}

#[test]
fn every_alias_is_the_tool_that_it_is_named_after() {
    let dir = tempfile::tempdir().expect("a directory");
    let installed = isolated(binary()).arg("install-aliases").arg(dir.path()).output().expect("milena runs");
    assert!(installed.status.success(), "{installed:?}");
    let help = |command: &mut Command| {
        let Output { stdout, stderr, status } = command.arg("--help").output().expect("milena runs");
        (status.code(), stdout, stderr)
    };
    let (mut plain, mut scripts) = (0, 0);
    for alias in std::fs::read_dir(dir.path()).expect("a directory") {
        let alias = alias.expect("a link");
        let name = alias.file_name().into_string().expect("UTF-8");
        let tool = name.strip_suffix(".sh").unwrap_or(&name);
        if tool == name {
            plain += 1
        } else {
            scripts += 1
        }
        assert_eq!(help(&mut isolated(alias.path())), help(isolated(binary()).arg(tool)), "{name}");
    }
    assert_eq!((plain, scripts), (36, 36));
}

#[test]
fn the_exit_code_distinguishes_invalid_arguments_from_missing_resources() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    for (code, lines) in [
        (
            2,
            &[
                "consume t --from soon",
                "consume t -e -f %z",
                "consume t --last -1",
                "consume t -e -o yaml",
                "consume t -X retries",
                "consume t -X none.such=1",
                "consume t -g g --from 5",
                "consume t --from end -X auto.offset.reset=earliest",
                "offsets t --time x",
                "config set topic t retention",
                "config set topic t retention.ms=500us",
                "config describe broker x",
                "topic delete-records t",
                "produce t -z none-such",
                "produce t -a 2",
                "perf produce t -s 99999999999999",
                "perf produce t -r 0",
                "perf produce t -r nan",
                "perf produce t --keys 0",
                "perf e2e t -s 99999999999999",
                "perf e2e t --rate=-1",
                "txn producers t",
                "topic list --timeout -1",
            ][..],
        ),
        (
            4,
            &[
                "consume t:9 -e",
                "config describe broker 9",
                "config describe topic none",
                "topic describe none",
                "group describe none",
                "cluster unregister 5",
            ],
        ),
    ] {
        for line in lines {
            let output = command(&server, line).output().expect("milena runs");
            assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
            assert!(
                output.stderr.starts_with(b"milena: ") || output.stderr.starts_with(b"error: "),
                "{line}: {output:?}"
            );
        }
    }
}

#[test]
fn an_invalid_json_record_is_rejected_with_the_reason() {
    let server = server();
    topic(&server, "t", 1, "");
    for (line, reason) in [("[]", "not a JSON object"), (r#"{"timestamp":-5}"#, "timestamp: -5 is negative")] {
        let mut producer =
            command(&server, "produce t --format json").stdin(Stdio::piped()).spawn().expect("milena runs");
        producer.stdin.take().expect("a pipe").write_all(line.as_bytes()).expect("stdin is open");
        let output = producer.wait_with_output().expect("the process exits");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(&format!("milena: line 1: {reason}")), "{output:?}");
    }
    assert_eq!(end_offset(&server), 0);
}

#[test]
fn a_consumer_does_not_auto_create_its_topic() {
    let options = Options::new(Kind::Milena(binary().into()));
    let server = options.set("auto.create.topics.enable", "true").start().expect("a broker");
    topic(&server, "t", 1, "one\n");
    assert_eq!(command(&server, "consume none -e").output().expect("milena runs").status.code(), Some(4));
    // A group member waits for the missing topic. The record from the other topic ends the command.
    assert_eq!(run(&server, "consume none t -g g --from beginning -c 1"), "one\n");
    // This would fail if the topic had been auto-created.
    run(&server, "topic create none");
}

#[test]
fn log_verify_uses_the_singular_for_a_count_of_one() {
    let mut server = server();
    topic(&server, "t", 1, "one\n");
    server.stop().expect("the process is running");
    let partition = server.data_dir().join("t-0");
    std::fs::write(partition.join("leader-epoch-checkpoint"), "0\n1\n").expect("the file is written");
    let output = command(&server, "log verify").arg(&partition).output().expect("milena runs");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    for part in [": 1 entry announced, 0 found\n", "\n1 partition, 1 segment, 1 batch, ", "\n1 problem, 0 notes\n"] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn indexes_are_not_rebuilt_until_the_broker_is_stopped() {
    let server = server();
    let output = command(&server, "log rebuild-index").arg(server.data_dir()).output().expect("milena runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stderr.ends_with(b": stop that broker first.\n"), "{output:?}");
}

#[test]
fn a_group_without_commits_starts_at_auto_offset_reset() {
    let server = server();
    topic(&server, "t", 1, "one\ntwo\n");
    assert_eq!(run(&server, "consume t -g g -X auto.offset.reset=earliest -c 2"), "one\ntwo\n");
    assert_eq!(run(&server, "consume t -X auto.offset.reset=earliest -e"), "one\ntwo\n");
}

#[test]
fn a_full_disk_on_standard_output_is_an_error() {
    let server = server();
    topic(&server, "t", 1, "one\ntwo\n");
    for line in
        ["topic list", "topic list -o json", "consume t --from beginning -e", "consume t -g g --from beginning -c 2"]
    {
        let full = std::fs::File::options().write(true).open("/dev/full").expect("the device exists on Linux");
        let output = command(&server, line).stdout(full).output().expect("milena runs");
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("No space left on device"), "{line}: {output:?}");
    }
    assert_eq!(group(&server, "g"), (0.into(), 0));
}

#[test]
fn the_timeout_flag_of_consumer_groups_overrides_the_config_file() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "default.api.timeout.ms=3600000").expect("the file is written");
    let mut tool = isolated(binary());
    tool.args("kafka-consumer-groups --bootstrap-server localhost:1 --list --timeout 1 --command-config".split(' '));
    let started = Instant::now();
    let tool = tool.arg(file.path()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("milena runs");
    let output = finish(tool);
    assert!(String::from_utf8_lossy(&output.stdout).contains("TimeoutException"), "{output:?}");
    assert!(started.elapsed() < Duration::from_secs(30), "the --timeout flag was ignored");
}

#[test]
fn a_transaction_whose_producer_is_gone_is_aborted_by_its_start_offset() {
    let server = server();
    topic(&server, "t", 1, "");
    let line = "produce t -X transactional.id=i -X transaction.timeout.ms=900000";
    let mut producer = command(&server, line).stdin(Stdio::piped()).spawn().expect("milena runs");
    producer.stdin.as_ref().expect("a pipe").write_all(b"half\n").expect("stdin is open");
    wait_until("the records", || end_offset(&server) == 1);
    producer.kill().and_then(|()| producer.wait()).expect("the process is running");
    produce(&server, "t", "behind\n");
    assert_eq!(
        command(&server, "txn abort t:0 --start-offset 1").output().expect("milena runs").status.code(),
        Some(1)
    );
    assert!(run(&server, "txn abort t:0 --start-offset 0").ends_with(" on t:0 aborted\n"));
    assert_eq!(run(&server, "consume t --from beginning -e --committed"), "behind\n");
}

#[test]
fn cluster_shows_log_directories_and_api_versions() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    let first = |line: &str| serde_json::from_str::<Value>(&run(&server, line)).expect("JSON")[0].take();
    let replica = json!({ "topic": "t", "partition": 0, "bytes": 71, "lag": 0, "future": false });
    assert_eq!(first("cluster log-dirs -o json")["replicas"], json!([replica]));
    assert_eq!(first("cluster api-versions -o json"), json!({ "key": 0, "api": "Produce", "min": 0, "max": 13 }));
}

#[test]
fn headings_are_bold_on_a_terminal_unless_no_color_is_set() {
    let server = server();
    for (no_color, begins) in [("", "^[[1mFEATURE"), ("1", "FEATURE")] {
        // The master of a pseudoterminal is a terminal too, and gets the echo of what is written to it.
        let terminal =
            std::fs::File::options().read(true).write(true).open("/dev/ptmx").expect("the device exists on Linux");
        let mut features = command(&server, "cluster features");
        features.env("NO_COLOR", no_color).stdout(terminal.try_clone().expect("a descriptor"));
        assert!(features.status().expect("milena runs").success());
        let heading = BufReader::new(terminal).lines().next().expect("a line").expect("UTF-8");
        assert!(heading.starts_with(begins), "{heading}");
    }
}

#[test]
fn the_completion_script_has_the_commands_and_their_options() {
    let output = isolated(binary()).args(["completion", "bash"]).output().expect("milena runs");
    let script = String::from_utf8(output.stdout).expect("UTF-8");
    assert!(["complete -F _milena", "delete-offsets", "--headers-delimiter"].iter().all(|part| script.contains(part)));
}

#[test]
fn an_acknowledgement_is_reported_while_the_producer_is_throttled() {
    let server = server();
    topic(&server, "t", 1, "");
    let events = tempfile::NamedTempFile::new().expect("a file");
    let mut tool = isolated(binary());
    tool.args("kafka-verifiable-producer --topic t --throughput 0 --bootstrap-server".split(' '));
    tool.arg(server.addr().to_string()).stdout(events.reopen().expect("a file"));
    let mut running = process::Process::spawn(tool.stderr(Stdio::piped())).expect("milena runs");
    capture_stderr(running.child());
    wait_until("the report", || std::fs::read_to_string(&events).expect("UTF-8").contains("producer_send_success"));
}
