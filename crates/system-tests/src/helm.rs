//! The Helm chart: rendered in the default run, and installed with `--full`.

mod release;
mod released;
mod scenarios;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::system;

use crate::kubernetes::api_server;

/// Values, and a part of their output.
const ACCEPTED: [(&str, &str); 7] = [
    ("image.repository=a/b", concat!("image: \"a/b:", env!("CARGO_PKG_VERSION"))),
    ("brokers.replicas=5", "INTERNAL:SSL,CONTROLLER:SSL,CLIENT:SASL_SSL"),
    (r"config.ssl\.allow\.san\.changes=false", "--override=ssl.allow.san.changes=false"),
    ("external.enabled=true,external.type=NodePort", "nodePort: 30096"),
    ("tls.secret=mine", "secretName: mine"),
    (
        "tls.certManager.issuerRef.name=a,external.enabled=true,external.hosts={b,c,192.0.2.1}",
        "ipAddresses:\n    - 192.0.2.1",
    ),
    ("serviceMonitor.enabled=true", "targetLabel: strimzi_io_name, replacement: shop-kafka"),
];

/// Values, and a part of their error.
const REJECTED: [(&str, &str); 12] = [
    ("brokers.replica=5", "replica"),
    ("brokers.replicas=0", "replicas"),
    ("brokers.volumes.data.size=50", "size"),
    ("auth.superUsers={User:a;User:b}", "superUsers"),
    (r"config.log\.dirs=/tmp", "the chart sets log.dirs"),
    ("tls.enabled=false", "need tls.enabled"),
    ("tls.secret=a,tls.caSecret=b", "only one of"),
    ("auth.enabled=false,external.enabled=true", "full access"),
    ("external.enabled=true,external.hosts={a,b}", "one host for each broker"),
    ("external.enabled=true,external.type=NodePort,external.loadBalancerSourceRanges={192.0.2.0/24}", "firewall"),
    ("external.enabled=true,tls.secret=a", "set external.domain"),
    ("console.ingress.enabled=true", "needs console.enabled"),
];

fn chart() -> PathBuf {
    cache::repository().join("deploy/helm/milena")
}

fn program() -> Result<PathBuf> {
    Ok(system::need_conda("helm", &["helm"], "kubernetes-helm")?.join("helm"))
}

/// Lints and renders the chart, without a cluster. Returns the number of checks.
pub fn render() -> Result<usize> {
    let program = program()?;
    let helm = |line: String| {
        let mut command = Command::new(&program);
        command.env("KUBECONFIG", "/dev/null").current_dir(chart());
        system::output(command.args(line.split(' ')))
    };
    let files = ["values", "ci/combined-values", "ci/separate-values", "ci/plaintext-values"];
    for file in files {
        helm(format!("lint . --strict -f {file}.yaml"))?;
        let [first, second] = [(); 2].map(|()| helm(format!("template shop . -f {file}.yaml")));
        ensure!(first? == second?, "{file}.yaml renders differently each time");
    }
    for (values, part) in ACCEPTED {
        ensure!(helm(format!("template shop . --set {values}"))?.contains(part), "{values} does not render {part}");
    }
    for (values, cause) in REJECTED {
        expect_failure(helm(format!("template shop . --set {values}")), cause)?;
    }
    let released = released::check(&|line| helm(line.to_owned()))?;
    Ok(files.len() + ACCEPTED.len() + REJECTED.len() + released)
}

/// Runs each scenario with its own API server, and returns their number.
pub fn install(binary: &Path) -> Result<usize> {
    system::need_user_namespaces()?;
    system::need("curl")?;
    let mut results = Vec::new();
    for (name, scenario) in scenarios::ALL {
        results.push(release::run(api_server::ApiServer::start()?, program()?, binary, scenario).context(name));
    }
    crate::count_passed(results)
}

/// Checks that a command has failed, and has printed the cause.
fn expect_failure(outcome: Result<String>, cause: &str) -> Result<()> {
    let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
    let printed = error.split_once(" failed: ").map_or("", |(_, printed)| printed);
    ensure!(printed.contains(cause), "expected the error `{cause}`, got `{error}`");
    Ok(())
}
