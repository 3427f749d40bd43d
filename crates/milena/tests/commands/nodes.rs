//! Helpers for the tests of clusters: `milena start` as a process, and client commands by address.

use std::path::Path;

use milena_testkit::ports;
use tempfile::NamedTempFile;

use super::*;

/// A `milena start` process. Dropping it kills it.
pub(super) struct Process {
    child: process::Process,
    log: NamedTempFile,
}

impl Process {
    pub(super) fn spawn(dir: &Path, arguments: &str) -> Self {
        Self::spawn_with(dir, arguments, &[])
    }

    pub(super) fn spawn_with(dir: &Path, arguments: &str, variables: &[(&str, &str)]) -> Self {
        let mut command = isolated(binary());
        command.current_dir(dir).arg("start").args(arguments.split_whitespace());
        // The default port may belong to a registry on the developer's machine.
        command.args((!arguments.contains("registry")).then_some("--no-registry"));
        Self::of(command.envs(variables.iter().copied()))
    }

    /// Runs any command, with both outputs in the log.
    pub(super) fn of(command: &mut Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        let output = || log.as_file().try_clone().unwrap();
        Self { child: process::Process::spawn(command.stdout(output()).stderr(output())).unwrap(), log }
    }

    /// Sends a signal to the only child of a wrapper such as `unshare --fork`.
    pub(super) fn signal_child(&mut self, signal: Signal) {
        let id = self.child.child().id();
        let child = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
        kill_process(Pid::from_raw(child.trim().parse().unwrap()).unwrap(), signal).unwrap();
    }

    /// Waits for a line with this prefix, and returns its remainder.
    pub(super) fn line(&mut self, prefix: &str) -> String {
        let find = |log: String| Some(log.split_once(prefix)?.1.split_once('\n')?.0.to_owned());
        wait_until(prefix, || find(self.log()).is_some() || self.child.try_wait().unwrap().is_some());
        find(self.log()).unwrap_or_else(|| panic!("no line has `{prefix}`"))
    }

    pub(super) fn ready(mut self) -> Self {
        self.line("milena: ready");
        self
    }

    /// Sends Ctrl-C, and expects a clean shutdown.
    pub(super) fn stop(self) {
        self.interrupt("milena: stopped in order");
    }

    pub(super) fn interrupt(mut self, message: &str) {
        self.child.signal(Signal::INT).unwrap();
        self.exits(0, message);
    }

    pub(super) fn exits(mut self, code: i32, message: &str) {
        assert_eq!(self.child.wait().unwrap().code(), Some(code));

        let log = self.log();
        assert!(log.contains(message), "no line has `{message}`");
        // A panic in a connection's task does not change the exit code.
        assert!(!log.contains("panicked at"), "the node has panicked");
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// The first of `count` consecutive free ports.
pub(super) fn port_range(count: u16) -> u16 {
    std::iter::repeat_with(ports::free).find(|first| (1..count).all(|step| ports::free() == first + step)).unwrap()
}

/// The target for client commands.
pub(super) fn at(address: &str) -> Server {
    Server::external(address.parse().unwrap(), Path::new(""))
}

pub(super) fn run_json(server: &Server, line: &str) -> Value {
    serde_json::from_str(&run(server, &format!("{line} -o json"))).unwrap()
}

/// Runs a command once. It must have this exit code and print this text.
#[track_caller]
pub(super) fn assert_output(server: &Server, line: &str, code: i32, text: &str) {
    check_output(server, line, code, text).unwrap();
}

/// Repeats a command that only reads, until it has this exit code and prints this text.
#[track_caller]
pub(super) fn await_output(server: &Server, line: &str, code: i32, text: &str) {
    wait_for("the output", || check_output(server, line, code, text)).unwrap();
}

fn check_output(server: &Server, line: &str, code: i32, text: &str) -> anyhow::Result<()> {
    let (actual, printed) = outcome(server, line);
    ensure!(actual == code && printed.contains(text), "{line}: expected {code} and `{text}`, got {actual}:\n{printed}");
    Ok(())
}

/// The exit code and both outputs of a command that must not crash.
pub(super) fn outcome(server: &Server, line: &str) -> (i32, String) {
    let output = command(server, line).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let code = output.status.code().filter(|code| *code != 101 && !printed.contains("panicked at"));
    (code.unwrap_or_else(|| panic!("{line} crashed with {}:\n{printed}", output.status)), printed)
}

/// Waits until the cluster is healthy with this many combined nodes.
pub(super) fn wait_until_healthy(server: &Server, nodes: usize) {
    run(server, &format!("cluster health --wait 60 --brokers {nodes} --voters {nodes}"));
}

/// Creates the topic `t`, waits until the broker knows it, and writes these lines to partition 0.
pub(super) fn create_t(server: &Server, options: &str, lines: &str) {
    run(server, &format!("kafka-topics {{at}} --create --topic t {options}"));
    await_output(server, "offsets t", 0, "PARTITION");
    produce(server, "t -p 0", lines);
}
