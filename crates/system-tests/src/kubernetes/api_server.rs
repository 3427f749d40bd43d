//! etcd and a Kubernetes API server on loopback.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use milena_testkit::server::process::Process;
use milena_testkit::system;
use milena_testkit::tool::Tool;
use milena_testkit::wait::wait_for;
use milena_testkit::{cache, ports};
use serde_json::json;
use tempfile::TempDir;

/// Dropping it ends etcd and the API server.
pub(super) struct ApiServer {
    processes: Vec<Process>,
    programs: PathBuf,
    dir: TempDir,
    port: u16,
}

impl ApiServer {
    pub(super) fn start() -> Result<Self> {
        let programs = Tool::Kubernetes.find()?.join("bin");
        let port = ports::free();
        let mut api = Self { processes: Vec::new(), programs, dir: TempDir::new()?, port };
        std::os::unix::fs::symlink(
            cache::repository().join("crates/security/tests/data"),
            api.dir.path().join("keys"),
        )?;
        api.write("users.csv", "admin-token,admin,1,system:masters")?;
        let cluster =
            json!({ "server": format!("https://127.0.0.1:{port}"), "certificate-authority": "apiserver.crt" });
        let config = json!({
            "clusters": [{ "name": "test", "cluster": cluster }],
            "users": [{ "name": "test", "user": { "token": "admin-token" } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test", "namespace": "kafka" } }],
            "current-context": "test",
        });
        api.write("kubeconfig", &config.to_string())?;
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
    fn command(&self, program: PathBuf, line: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", self.dir.path());
        command.current_dir(&self.dir).args(line.split(' '));
        command
    }

    /// A command with the service account `node` of the namespace `kafka`.
    pub(super) fn in_pod(&self, program: PathBuf, line: &str) -> Command {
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

    pub(super) fn kubectl(&self, line: &str) -> Result<String> {
        system::output(&mut self.command(self.programs.join("kubectl"), &format!("--kubeconfig=kubeconfig {line}")))
    }

    pub(super) fn spawn(&self, mut command: Command) -> Result<Process> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"))?;
        Process::spawn(command.stdout(log.try_clone()?).stderr(log))
    }

    pub(super) fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.dir.path().join(name), text)?)
    }
}
