//! Strimzi's config providers against a real Kubernetes API server on loopback, with a service account and RBAC.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_system_tests::system;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::server::process::Process;
use milena_testkit::wait::wait_for;
use milena_testkit::{cache, ports};
use tempfile::TempDir;

use super::{Outcome, Settings, or_skip};

const PROGRAMS: [&str; 3] = ["etcd", "kube-apiserver", "kubectl"];
const CONDA_PACKAGES: [&str; 3] = ["etcd", "kubernetes-server", "kubernetes-client"];

/// The settings that the node and its client share.
const STORES: &str = "config.providers=secrets,maps
    config.providers.secrets.class=io.strimzi.kafka.KubernetesSecretConfigProvider
    config.providers.maps.class=io.strimzi.kafka.KubernetesConfigMapConfigProvider
    ssl.keystore.type=PEM
    ssl.keystore.key=${secrets:kafka/node:ec.key}
    ssl.keystore.certificate.chain=${secrets:kafka/node:ec.crt}
    ssl.truststore.type=PEM
    ssl.truststore.certificates=${secrets:trust:*.crt}";

pub(super) fn run(settings: &Settings) -> Result<Outcome> {
    let api = ApiServer::start(or_skip(install())?)?;
    for line in [
        "create namespace kafka",
        "create serviceaccount node",
        "create role read --verb=get --resource=secrets,configmaps --resource-name=node --resource-name=trust --resource-name=absent",
        "create rolebinding read --role=read --serviceaccount=kafka:node",
        "create secret generic node --from-file=keys/ec.key,keys/ec.crt",
        "create secret generic trust --from-file=keys/ca.crt,keys/pinned.crt,keys/trust.p12",
        "create secret generic private --from-literal=key=value",
        "create configmap node --from-literal=rack=eu-west",
    ] {
        api.kubectl(line)?;
    }
    api.write("token", &api.kubectl("create token node")?)?;
    wait_for("the role", || api.kubectl("auth can-i get secret/node --as=system:serviceaccount:kafka:node"))?;

    let [broker, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
    let node = format!(
        "{STORES}\nnode.id=1\nprocess.roles=broker,controller\nlog.dirs=data\nbroker.rack=${{maps:node:rack}}
        listeners=B://{broker},C://{controller}\nlistener.security.protocol.map=B:SSL,C:SSL\nssl.client.auth=required
        inter.broker.listener.name=B\ncontroller.listener.names=C\ncontroller.quorum.voters=1@{controller}"
    );
    api.write("node.properties", &node)?;
    api.write("client.properties", &format!("{STORES}\nsecurity.protocol=SSL"))?;
    let milena = |line: &str| api.in_pod(settings.binary.clone(), line);
    system::run(&mut milena(&format!("storage format -c node.properties -t {CLUSTER_ID}")))?;
    let _node = api.spawn(milena("start -c node.properties"))?;
    let describe = format!("cluster describe -b {broker} --command-config client.properties");
    let cluster = wait_for("the node", || system::output(&mut milena(&describe))).with_context(|| api.log_tail())?;
    ensure!(cluster.contains("eu-west"), "the rack is not that of the ConfigMap: {cluster}");

    let failures = [("absent", "not found"), ("private", "needs a Role"), ("default/node", "needs a Role")];
    for (path, cause) in failures {
        api.write("client.properties", &format!("{STORES}\nclient.id=${{secrets:{path}:key}}"))?;
        let outcome = system::run(&mut milena(&describe));
        ensure!(outcome.as_ref().is_err_and(|error| error.to_string().contains(cause)), "{path}: {outcome:?}");
    }
    Ok(Outcome::passed(1 + failures.len()))
}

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
struct ApiServer {
    processes: Vec<Process>,
    programs: PathBuf,
    dir: TempDir,
    port: u16,
}

impl ApiServer {
    fn start(programs: PathBuf) -> Result<Self> {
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
    fn command(&self, program: PathBuf, line: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", self.dir.path());
        command.current_dir(&self.dir).args(line.split(' '));
        command
    }

    /// A command with the service account `node` of the namespace `kafka`.
    fn in_pod(&self, program: PathBuf, line: &str) -> Command {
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

    fn kubectl(&self, line: &str) -> Result<String> {
        let access = format!(
            "--server=https://127.0.0.1:{} --certificate-authority=apiserver.crt --token=admin-token",
            self.port
        );
        system::output(&mut self.command(self.programs.join("kubectl"), &format!("{access} --namespace=kafka {line}")))
    }

    fn spawn(&self, mut command: Command) -> Result<Process> {
        let log = File::options().create(true).append(true).open(self.dir.path().join("log"))?;
        Process::spawn(command.stdout(log.try_clone()?).stderr(log))
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.dir.path().join(name), text)?)
    }
}
