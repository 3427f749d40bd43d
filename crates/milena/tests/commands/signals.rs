//! Signals that a process inherits as ignored.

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
