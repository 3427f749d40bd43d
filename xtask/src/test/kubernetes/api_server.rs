//! etcd and a Kubernetes API server on loopback.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_system_tests::system;
use milena_testkit::server::process::Process;
use milena_testkit::wait::wait_for;
use milena_testkit::{cache, ports};
use tempfile::TempDir;

use crate::test::or_skip;

const PROGRAMS: [&str; 3] = ["etcd", "kube-apiserver", "kubectl"];
const CONDA_PACKAGES: [&str; 3] = ["etcd", "kubernetes-server", "kubernetes-client"];

/// The directory of the programs, or an empty path if they are in `PATH`.
fn install() -> Result<PathBuf> {
    if PROGRAMS.into_iter().all(system::exists) {
        return Ok(PathBuf::new());
    }
    let prefix = cache::dir().join("kubernetes");
    let directory = prefix.join("bin");
    if !PROGRAMS.iter().all(|program| directory.join(program).exists()) {
        ensure!(system::exists("micromamba"), "install {}, or micromamba", PROGRAMS.join(", "));
        system::run(
            Command::new("micromamba")
                .args(["create", "-y", "-c", "conda-forge", "-p"])
                .arg(prefix)
                .args(CONDA_PACKAGES),
        )?;
    }
    Ok(directory)
}

/// Dropping it ends etcd and the API server.
pub(crate) struct ApiServer {
    processes: Vec<Process>,
    programs: PathBuf,
    dir: TempDir,
    port: u16,
}

impl ApiServer {
    pub(crate) fn start() -> Result<Self> {
        let programs = or_skip(install())?;
        let port = ports::free();
        let mut api = Self { processes: Vec::new(), programs, dir: TempDir::new()?, port };
        std::os::unix::fs::symlink(
            cache::repository().join("crates/security/tests/data"),
            api.dir.path().join("keys"),
        )?;
        api.write("users.csv", "admin-token,admin,1,system:masters")?;
        let [clients, peers] = [(); 2].map(|()| format!("http://127.0.0.1:{}", ports::free()));
        let etcd = format!(
            "--listen-client-urls={clients} --advertise-client-urls={clients} --listen-peer-urls={peers} \
             --initial-advertise-peer-urls={peers} --initial-cluster=default={peers}"
        );
        let server = format!(
            "--etcd-servers={clients} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} \
             --cert-dir=. --endpoint-reconciler-type=none --token-auth-file=users.csv --authorization-mode=RBAC \
             --service-account-issuer=test --service-account-key-file=keys/rsa-pkcs1.key \
             --service-account-signing-key-file=keys/rsa-pkcs1.key"
        );
        for (program, line) in [("etcd", etcd), ("kube-apiserver", server)] {
            api.processes.push(api.spawn(api.command(api.programs.join(program), &line))?);
        }
        wait_for("the API server", || api.kubectl("get --raw=/readyz")).with_context(|| api.log_tail())?;
        Ok(api)
    }

    /// A command that inherits no address or credentials of another cluster.
    pub(crate) fn command(&self, program: PathBuf, line: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", self.dir.path());
        command.current_dir(&self.dir).args(line.split(' '));
        command
    }

    /// A command with the service account `node` of the namespace `kafka`.
    pub(crate) fn in_pod(&self, program: PathBuf, line: &str) -> Command {
        let mut command = self.command(program, line);
        command.envs([
            ("KUBERNETES_SERVICE_HOST", "127.0.0.1"),
            ("KUBERNETES_SERVICE_PORT", &self.port.to_string()),
            ("KUBERNETES_CERTS_CA_FILE", "apiserver.crt"),
            ("KUBERNETES_AUTH_SERVICEACCOUNT_TOKEN", "token"),
            ("KUBERNETES_NAMESPACE", "kafka"),
        ]);
        command
    }

    pub(crate) fn kubectl(&self, line: &str) -> Result<String> {
        let access = format!(
            "--server=https://127.0.0.1:{} --certificate-authority=apiserver.crt --token=admin-token",
            self.port
        );
        system::output(&mut self.command(self.programs.join("kubectl"), &format!("{access} --namespace=kafka {line}")))
    }

    pub(crate) fn spawn(&self, mut command: Command) -> Result<Process> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"))?;
        Process::spawn(command.stdout(log.try_clone()?).stderr(log))
    }

    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    pub(crate) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.dir.path().join(name), text)?)
    }
}
