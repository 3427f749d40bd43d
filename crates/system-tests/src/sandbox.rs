//! A system in namespaces of its own, in which Docker, systemd and Kubernetes run the packages. The scripts in the crate's directory
//! `sandbox` build it.

mod load;

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use milena_testkit::tool::Tool;
use milena_testkit::wait::wait_for;
use milena_testkit::{cache, system};
use tempfile::TempDir;

use crate::Part::Packages;
use crate::packages::{Arch, out_dir};
use crate::{Build, Test};

/// Dropping it ends all its processes, and removes its cgroups and files.
pub(crate) struct Sandbox {
    /// Ends with its standard input, and so also when the test is killed.
    script: Child,
    dir: TempDir,
}

/// A test in a new sandbox, which has these further tools of the cache. After a failure, its logs are kept.
pub(crate) fn test(
    name: &str,
    tools: &'static [Tool],
    body: impl FnOnce(&Sandbox) -> Result<()> + Send + 'static,
) -> Test {
    let all_tools = [&[Tool::Root, Tool::CgroupV1, Tool::Git, Tool::Roots], tools].concat();
    let test = Test::new(name, Packages, &all_tools, move |_| {
        let sandbox = Sandbox::start(tools)?;
        let Err(error) = body(&sandbox) else { return Ok(()) };

        let logs = TempDir::with_prefix("milena-logs-")?.keep();
        fs::rename(sandbox.path("logs"), &logs)?;
        Err(error.context(format!("the sandbox's logs are in {}", logs.display())))
    });
    test.on(Build::Packages(Arch::HOST))
}

impl Sandbox {
    fn start(tools: &[Tool]) -> Result<Self> {
        let dir = TempDir::with_prefix("milena-sandbox-")?;
        let mut command = Command::new(script());
        command.arg("start").arg(dir.path()).arg(Tool::Roots.dir()).args(tools.iter().map(|tool| tool.dir()));
        // It must outlive a SIGKILL to the test's whole group, to remove the cgroups.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut sandbox = Self { script: command.spawn()?, dir };

        let output = sandbox.script.stdout.take().expect("it is piped");
        ensure!(
            BufReader::new(output).lines().next().is_some(),
            "this machine cannot run the sandbox; see the error above"
        );
        sandbox.copy_packages()?;
        Ok(sandbox)
    }

    /// Fills `repository` with the files that users deploy, and `bin` with the archive's binary as the client.
    fn copy_packages(&self) -> Result<()> {
        let packages = self.path("repository/target/archive");
        fs::create_dir_all(&packages)?;
        for file in [Arch::HOST.archive(), Arch::HOST.deb()] {
            fs::copy(out_dir().join(&file), packages.join(file))?;
        }

        let mut copy = Command::new("cp");
        system::run(
            copy.args(["-r", "deploy", "docker"]).arg(self.path("repository")).current_dir(cache::repository()),
        )?;
        self.shell(&format!("mkdir bin; tar -xf repository/{} -C bin --strip-components=1", archive())).map(drop)
    }

    /// A file in `/share`, the working directory of all commands.
    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join("share").join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.path(name), text)?)
    }

    /// A command whose words the line separates by spaces.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(script());
        command.arg("run").arg(self.dir.path()).args(line.split(' '));
        command
    }

    /// Runs a [`command`](Self::command), and returns its output.
    pub(crate) fn run(&self, line: &str) -> Result<String> {
        system::output(&mut self.command(line))
    }

    /// Runs a script of Bash, which ends at the first error.
    pub(crate) fn shell(&self, script: &str) -> Result<String> {
        system::output(self.command("bash -euo pipefail -c").arg(script))
    }

    /// Repeats a script that only reads, until it prints this text.
    pub(crate) fn await_output(&self, script: &str, part: &str) -> Result<()> {
        wait_for(script, || {
            let output = self.shell(script)?;
            ensure!(output.contains(part), "expected `{part}` in: {output}");
            Ok(())
        })
    }

    /// Runs a command of Milena with the settings in the file `client.properties`.
    pub(crate) fn milena(&self, line: &str) -> Result<String> {
        self.run(&format!("milena {line} --command-config client.properties"))
    }

    /// Lets [`milena`](Self::milena) use these brokers, without a login.
    pub(crate) fn connect_to(&self, servers: &str) -> Result<()> {
        self.write("client.properties", &format!("bootstrap.servers={servers}"))
    }

    /// Starts Docker, and builds the image `milena` from the archive.
    pub(crate) fn build_image(&self) -> Result<()> {
        self.run("engine start")?;
        self.run(&format!("engine build {}", archive())).map(drop)
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.script.wait();
    }
}

/// The path of the release archive in `repository`.
pub(crate) fn archive() -> String {
    format!("target/archive/{}", Arch::HOST.archive())
}

fn script() -> PathBuf {
    cache::repository().join("crates/system-tests/sandbox/sandbox")
}
