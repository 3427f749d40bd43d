//! Signals that a process inherits as ignored.

use super::*;

/// Whether the kernel discards the signal when it is sent to the process.
fn ignores(pid: u32, signal: Signal) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("a mask");
    u64::from_str_radix(mask.trim(), 16).expect("hexadecimal") >> (signal.as_raw() - 1) & 1 == 1
}

#[test]
fn a_broker_under_nohup_ignores_sighup_and_still_stops_at_sigterm() {
    let options = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into()));
    let mut server = options.under(&["nohup"]).start().expect("a broker");
    assert!(ignores(server.pid().expect("it runs"), Signal::HUP));
    assert!(server.stop().expect("it stops").success());
}

#[test]
fn a_consumer_in_the_background_of_a_script_ignores_ctrl_c() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    let mut consumer = under_env("--ignore-signal=INT", &server, "consume t --from beginning").spawn().expect("built");
    assert_eq!(lines(&mut consumer, 1), ["one"]);
    kill_process(Pid::from_child(&consumer), Signal::INT).expect("it runs");
    produce(&server, "t", "two\n");
    assert_eq!(lines(&mut consumer, 1), ["two"]);
    assert!(ignores(consumer.id(), Signal::INT));
    assert!(terminate(consumer).status.success());
}
