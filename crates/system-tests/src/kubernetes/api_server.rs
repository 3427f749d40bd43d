//! etcd and a Kubernetes API server on loopback.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use milena_testkit::server::process::Process;
use milena_testkit::system;
use milena_testkit::tool::Tool;
use milena_testkit::wait::wait_for;
use milena_testkit::{cache, ports};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Dropping it ends etcd and the API server.
pub(crate) struct ApiServer {
    processes: Vec<Process>,
    programs: PathBuf,
    dir: TempDir,
    pub(crate) port: u16,
}

impl ApiServer {
    pub(crate) fn start() -> Result<Self> {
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
             --service-account-signing-key-file=keys/rsa-pkcs1.key --service-node-port-range=9094-32767 \
             --disable-admission-plugins=TaintNodesByCondition"
        );
        for (program, line) in [("etcd", etcd), ("kube-apiserver", server)] {
            api.processes.push(api.spawn(api.command(api.programs.join(program), &line))?);
        }
        wait_for("the API server", || api.kubectl("get --raw=/readyz")).with_context(|| api.log_tail())?;
        Ok(api)
    }

    /// Starts the scheduler, and the controllers that create and delete pods.
    pub(crate) fn start_controllers(&mut self) -> Result<()> {
        let common = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false";
        let controllers = format!(
            "{common} --controllers=statefulset,deployment,replicaset,job,disruption,serviceaccount,garbagecollector,\
             pvc-protection,persistentvolume-binder"
        );
        for (program, line) in [("kube-controller-manager", &*controllers), ("kube-scheduler", common)] {
            self.processes.push(self.spawn(self.command(self.programs.join(program), line))?);
        }
        Ok(())
    }

    /// A file in the working directory of all commands.
    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Sends a request to the core API, for a fraction of kubectl's CPU time.
    pub(crate) fn request(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let url = format!("https://127.0.0.1:{}/api/v1/{path}", self.port);
        let line = format!("-sS --fail-with-body --cacert apiserver.crt --oauth2-bearer admin-token -X {method} {url}");
        let mut curl = self.command("curl".into(), &line);
        if !body.is_null() {
            let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
            curl.args(["-H", &format!("Content-Type: application/{format}"), "-d", &body.to_string()]);
        }
        Ok(serde_json::from_str(&system::output(&mut curl)?)?)
    }

    /// An object or a list in the namespace `kafka`.
    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.request("GET", &format!("namespaces/kafka/{path}"), &Value::Null)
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
        system::output(&mut self.command(self.programs.join("kubectl"), &format!("--kubeconfig=kubeconfig {line}")))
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
