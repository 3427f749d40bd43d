//! A node in a child process, for tests that kill it or need a directory locked by another process. The child is this
//! test binary, with an environment variable that makes it serve.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use milena_testkit::client::RawClient;
use milena_testkit::server::process;

const DIRECTORY: &str = "MILENA_TEST_SERVES";
const SETTING: &str = "MILENA_TEST_SETTING";
/// The test that [`serve_if_requested`] is called from.
const ENTRY: &str = "process::serves_when_started_by_another_test";
const READY: &str = "serving on ";

/// Serves until standard input ends and then exits, if this process was started for that.
pub fn serve_if_requested() {
    let Some(dir) = std::env::var_os(DIRECTORY) else { return };
    let dir = Path::new(&dir);
    let may_format = !dir.join("meta.properties").exists();
    let setting = std::env::var(SETTING).ok();
    let settings = [super::SETTINGS, setting.as_deref().as_slice()].concat();
    let broker = super::start(dir, "127.0.0.1:0", &settings, may_format).unwrap();
    println!("\n{READY}{}", broker.addresses().next().unwrap().1);
    let _ = std::io::stdin().read(&mut [0]);
    broker.stop_blocking().unwrap();
    std::process::exit(0);
}

/// The child process, killed on drop.
pub struct Process {
    child: process::Process,
    /// Where clients connect.
    pub address: SocketAddr,
}

impl Process {
    /// Starts a node on a directory, which it formats if it is empty.
    pub fn start(data_dir: &Path) -> Self {
        Self::run(Command::new(std::env::current_exe().unwrap()), data_dir)
    }

    /// Starts a node with one more setting.
    pub fn start_with(data_dir: &Path, setting: &str) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.env(SETTING, setting);
        Self::run(command, data_dir)
    }

    /// Starts a node on a tmpfs of `mib` MiB, mounted at `data_dir` and visible only to that process. It has no floor, so
    /// that its writes fill the disk.
    pub fn start_on_small_disk(data_dir: &Path, mib: u32) -> Self {
        let script = format!("mount -t tmpfs -o size={mib}m tmpfs \"${DIRECTORY}\" && exec \"$@\"");
        let mut command = Command::new("unshare");
        command.args(["-Urm", "sh", "-c", &script, "sh"]).arg(std::env::current_exe().unwrap());
        command.env(SETTING, "milena.log.min.free.bytes=0");
        Self::run(command, data_dir)
    }

    /// Starts a node under a limit of open files.
    pub fn start_with_open_files(data_dir: &Path, limit: u32) -> Self {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("ulimit -n {limit} && exec \"$@\""), "sh"]).arg(std::env::current_exe().unwrap());
        Self::run(command, data_dir)
    }

    /// A path as the process sees it.
    pub fn inside(&self, path: &Path) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root{}", self.child.id(), path.display()))
    }

    fn run(mut command: Command, data_dir: &Path) -> Self {
        milena_testkit::wait::arm_watchdog();
        milena_testkit::raise_open_file_limit();

        command.args(["--exact", ENTRY, "--nocapture"]).env(DIRECTORY, data_dir);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = process::Process::spawn(&mut command).unwrap();

        // libtest captures what a test's threads print, but not what its children do.
        let stderr = BufReader::new(child.child().stderr.take().unwrap());
        let capture = std::thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                eprintln!("{line}");
            }
        });

        let lines = BufReader::new(child.child().stdout.take().unwrap()).lines();
        let ready = lines.map_while(Result::ok).find_map(|line| line.strip_prefix(READY).map(str::to_owned));
        let Some(address) = ready else {
            capture.join().unwrap();
            panic!("{command:?} ended before it served");
        };
        Self { child, address: address.parse().unwrap() }
    }

    /// A new connection.
    pub fn client(&self) -> RawClient {
        RawClient::connect(self.address).unwrap()
    }

    /// A field of the process's status file, in bytes. `VmHWM` is the peak resident memory.
    pub fn memory(&self, line: &str) -> u64 {
        super::memory(&format!("/proc/{}/status", self.child.id()), line)
    }

    /// SIGKILL.
    pub fn kill(self) {
        drop(self);
    }
}
