//! Signals that a process inherits as ignored, that the kernel keeps from process 1, or that arrive during a wait.

use std::net::TcpListener;

use super::nodes::{Process, await_output, port_range};
use super::*;

/// Whether the kernel discards the signal when it is sent to the process.
fn ignores(pid: u32, signal: Signal) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the process is running");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("a mask");
    u64::from_str_radix(mask.trim(), 16).expect("hexadecimal") >> (signal.as_raw() - 1) & 1 == 1
}

#[test]
fn a_broker_under_nohup_ignores_sighup_and_still_stops_at_sigterm() {
    let options = Options::new(Kind::Milena(binary().into()));
    let mut server = options.under(&["nohup"]).start().expect("a broker");
    assert!(ignores(server.pid().expect("the process is running"), Signal::HUP));
    assert!(server.stop().expect("the broker stops").success());
}

#[test]
fn a_broker_in_the_background_of_a_script_stops_at_sigint() {
    let options = Options::new(Kind::Milena(binary().into()));
    let mut server = options.under(&["env", "--ignore-signal=INT"]).start().expect("a broker");
    assert!(!ignores(server.pid().expect("the process is running"), Signal::INT));
    assert!(server.interrupt().expect("the broker stops").success());
}

/// Runs a command as process 1, as in a container.
fn as_process_one(dir: &tempfile::TempDir, line: &str) -> Process {
    let mut command = isolated("unshare");
    Process::of(command.current_dir(dir).args(["-Urpf", "--kill-child", binary()]).args(line.split(' ')))
}

#[test]
#[ignore = "needs user namespaces"]
fn process_one_ends_at_a_signal_while_it_waits_for_a_silent_server() {
    for (line, signal, code) in [
        ("topic list --timeout 3600 -b {silent}", Signal::TERM, 143),
        ("kafka-topics --list --bootstrap-server {silent}", Signal::INT, 130),
        ("console --listen 127.0.0.1:0 -b {silent}", Signal::TERM, 143),
        ("start --no-registry --node-id 1 --listen {free} --join {silent}", Signal::TERM, 143),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let line = line.replace("{silent}", &silent.local_addr().unwrap().to_string());
        let mut process = as_process_one(&dir, &line.replace("{free}", &format!("127.0.0.1:{}", port_range(2))));
        let _connection = silent.accept().unwrap();
        process.signal_child(signal);
        process.exits(code, "");
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn process_one_keeps_its_clean_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = as_process_one(&dir, "start --no-registry --listen 127.0.0.1:0").ready();
    node.signal_child(Signal::TERM);
    node.exits(0, "milena: stopped in order");
}

#[test]
#[ignore = "needs user namespaces"]
fn a_rollout_succeeds_at_sigterm() {
    // Its probe has a fixed port, so it gets a network of its own, in which Kubernetes is unreachable.
    let mut command = isolated("unshare");
    command.args(["-Urn", binary(), "kubernetes", "rollout", "set"]).env("KUBERNETES_MASTER", "http://127.0.0.1:1");
    command.env("KUBERNETES_NAMESPACE", "n").env("KUBERNETES_AUTH_TOKEN", "t");

    let mut rollout = command.stdout(Stdio::piped()).spawn().unwrap();
    rollout.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    assert!(terminate(rollout).status.success());
}

#[test]
fn one_sigterm_ends_a_producer_whose_broker_is_gone() {
    let mut server = server();
    run(&server, "topic create t");
    let mut command = command(&server, "produce t -X delivery.timeout.ms=3600000");
    let mut producer = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    await_output(&server, "consume t --from beginning -c 1", 0, "first");

    // More than a pipe holds, so some of it has been read.
    server.stop().unwrap();
    input.write_all("unsent\n".repeat(30_000).as_bytes()).unwrap();
    let output = terminate(producer);
    assert_eq!(output.status.code(), Some(143), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("the outcome of the last requests is unknown"));
}
