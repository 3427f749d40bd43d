//! The Helm chart: rendered in the default run, and installed on real kubelets with `--full`.

mod outside;
mod release;
mod released;
mod rollouts;
mod scenarios;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::cache;
use milena_testkit::system;
use milena_testkit::tool::Tool::{Helm, Kubernetes, ShellCheck};

use crate::Part::{Compatibility, Default};
use crate::storage::binary;
use crate::{Test, expect_failure, kubernetes, sandbox};

const SCENARIOS: [(&str, release::Scenario); 7] = [
    ("plaintext", scenarios::plaintext),
    ("separate", scenarios::separate),
    ("combined", scenarios::combined),
    ("outside", outside::outside),
    ("rollouts", rollouts::rollouts),
    ("drains", rollouts::drains),
    ("manifest", rollouts::manifest),
];

/// Values, and a part of their output.
const ACCEPTED: &[(&str, &str)] = &[
    ("relay.enabled=true,rack.enabled=true,tieredStorage.url=file:///a", "--override=milena.log.relay.enable=true"),
    ("image.repository=a/b", concat!("image: \"a/b:", env!("CARGO_PKG_VERSION"))),
    ("brokers.replicas=5", "INTERNAL:SSL,CONTROLLER:SSL,CLIENT:SASL_SSL"),
    (r"config.ssl\.allow\.san\.changes=false", "--override=ssl.allow.san.changes=false"),
    ("external.enabled=true,external.type=NodePort", "nodePort: 30096"),
    ("tls.caSecret=mine", "{name: milena-ca, mountPath:"),
    ("tls.signerResources.limits.memory=77Mi", "memory: 77Mi"),
    ("tls.secret=mine", "secretName: mine"),
    (
        "tls.certManager.issuerRef.name=a,external.enabled=true,external.hosts={b,c,192.0.2.1}",
        "ipAddresses:\n    - 192.0.2.1",
    ),
    (
        "serviceMonitor.enabled=true,networkPolicy.metrics[0].podSelector.matchLabels.a=b",
        "targetLabel: strimzi_io_name, replacement: shop-kafka",
    ),
    ("serviceMonitor.enabled=true,networkPolicy.enabled=false", "kind: ServiceMonitor"),
    ("serviceMonitor.enabled=true,auth.enabled=false", "- ports: [{port: 9404}]"),
    ("nameOverride=kafka", "shop-kafka-broker-0.shop-kafka-nodes."),
    ("fullnameOverride=events", "secretName: events-ca"),
    ("rollout.enabled=false", "rollingUpdate: {partition: 0}"),
    ("controllers.separate=true", "initialDelaySeconds: 30"),
    ("ipFamilies={IPv6}", r#"ipFamilies: ["IPv6"]"#),
    ("external.enabled=true,external.annotations.a=all,external.brokerAnnotations[0].b=own", "a: all\n    b: own"),
    (
        "external.enabled=true,external.type=NodePort,external.domain=a,external.bootstrap.enabled=true",
        "nodePort: 30093",
    ),
    ("rest.enabled=true", "milena.rest.listener=https://:8082"),
    ("console.oidc.listener=sso,console.oidc.clientId=web -f ci/outside-values.yaml", "--oidc-issuer=idp"),
    (
        "external.type=NodePort,external.domain=a,listeners.apps.firstNodePort=31000 -f ci/outside-values.yaml",
        "APPS:9095:31000:1 SSO:9096",
    ),
    ("controllers.volumes.data.size=9Gi", "size has no effect without controllers.separate"),
    ("brokers.topologySpreadConstraints[0].topologyKey=zone", "key: statefulset.kubernetes.io/pod-name"),
    ("healing.enabled=true", "--max-lost=1\n            - --throttle=50MB\n          image:"),
    ("healing.enabled=true,healing.after=2h,healing.maxLost=2", "--after=2h\n            - --max-lost=2"),
    ("healing.enabled=true,healing.throttle=0,healing.crossRacks=true", "--max-lost=1\n            - --cross-racks"),
    ("healing.enabled=true", "args:\n            - --listen=:9404"),
    ("healing.enabled=true,image.tag=0.1.2", "args:\n            - --after=30m"),
    ("healing.enabled=true,maintenance=true", "replicas: 0"),
    ("healing.after=1h", "healing.after has no effect without healing.enabled"),
    ("rollout.image=a/b:c", "image: \"a/b:c"),
    ("controllers.replicas=5", "is limited to the 3 brokers"),
    ("extraEnv[0].name=KAFKA_MIN_INSYNC_REPLICAS", "in extraEnv has no effect"),
];

/// Values, and a part of their error.
const REJECTED: &[(&str, &str)] = &[
    ("relay.enabled=true,rack.enabled=true", "relay.enabled needs"),
    ("serviceMonitor.enabled=true", "set networkPolicy.metrics"),
    ("brokers.replica=5", "replica"),
    ("healing.after=30", "after"),
    ("healing.throttle=fast", "throttle"),
    ("healing.maxLost=0", "maxLost"),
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
    ("fullnameOverride=a.b", "letters, digits and hyphens"),
    ("external.enabled=true,external.type=NodePort,external.bootstrap.enabled=true", "set external.bootstrap.host"),
    ("external.enabled=true,external.registry.enabled=true", "needs registry.enabled"),
    ("auth.enabled=false,registry.ingress.enabled=true", "full access"),
    ("listeners.a.port=9095", "either oauth or clientCertificates"),
    ("listeners.a.port=9092,listeners.a.clientCertificates.caSecret=b", "port 9092 is taken"),
    ("listeners.a.port=9095,listeners.a.oauth.issuer=b", "jwksUrl"),
    (
        "external.type=NodePort,external.domain=a,listeners.apps.firstNodePort=30095 -f ci/outside-values.yaml",
        "30094 is used twice",
    ),
    ("ipFamilies={IPv6,IPv4}", "PreferDualStack"),
    ("console.oidc.clientId=web", "console.oidc needs"),
];

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = vec![
        Test::new("chart", Default, &[Helm, ShellCheck], |_| render()),
        Test::new("kubernetes", Compatibility, &[Kubernetes], |it| kubernetes::run(binary(it)?)),
    ];
    for (name, scenario) in SCENARIOS {
        tests.push(sandbox::test(&format!("helm/{name}"), &[Helm, Kubernetes], move |it| release::run(it, scenario)));
    }
    tests
}

fn chart() -> PathBuf {
    cache::repository().join("deploy/helm/milena")
}

/// Lints and renders the chart, without a cluster.
fn render() -> Result<()> {
    let program = Helm.find()?.join("bin/helm");
    let helm = |line: String| {
        let mut command = Command::new(&program);
        command.env("KUBECONFIG", "/dev/null").current_dir(chart());
        system::output(command.args(line.split(' ')))
    };
    lint_scripts()?;
    let files = ["values", "ci/combined-values", "ci/separate-values", "ci/plaintext-values", "ci/outside-values"];
    for file in files {
        helm(format!("lint . --strict -f {file}.yaml"))?;
        let [first, second] = [(); 2].map(|()| helm(format!("template shop . -f {file}.yaml")));
        let first = first?;
        ensure!(first == second?, "{file}.yaml renders differently each time");
        ensure!(!first.contains("# WARNING"), "{file}.yaml has a value without effect");
        check_authority_mounts(&first)?;
        let renamed = helm(format!("template shop . -f {file}.yaml --set fullnameOverride=events"))?;
        let stale = renamed.lines().find(|line| line.contains("shop") && !line.contains("app.kubernetes.io/instance"));
        ensure!(stale.is_none(), "{file}.yaml ignores fullnameOverride in {stale:?}");
    }
    ensure!(!helm("template shop .".to_owned())?.contains("[{port: 9404}]"), "other pods can read the metrics");
    for (values, part) in ACCEPTED {
        ensure!(helm(format!("template shop . --set {values}"))?.contains(part), "{values} does not render {part}");
    }
    for (values, cause) in REJECTED {
        expect_failure(helm(format!("template shop . --set {values}")), cause)?;
    }
    released::check(&|line| helm(line.to_owned()))
}

/// Only the containers that sign certificates mount the authority's key.
fn check_authority_mounts(output: &str) -> Result<()> {
    for container in output.split(" command: ").skip(1).filter(|it| it.contains("{name: milena-ca, mountPath:")) {
        let command = container.lines().next().unwrap_or_default();
        ensure!(command.ends_with("/prepare.sh]") || command.ends_with("/signer.sh]"), "{command} can read the key");
    }
    Ok(())
}

fn lint_scripts() -> Result<()> {
    let mut command = Command::new(ShellCheck.find()?.join("bin/shellcheck"));
    for script in std::fs::read_dir(chart().join("scripts"))? {
        command.arg(script?.path());
    }
    system::run(command.args(["--external-sources", "--source-path=SCRIPTDIR"]))
}
