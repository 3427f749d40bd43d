//! The life of a release, for the files of values in the chart's directory `ci`.

use anyhow::{Context, Result, ensure};
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::release::Release;
use crate::expect_failure;
use crate::kubernetes::cluster::{MACHINES, items, text};

const CREATED: &str = "created the new cluster";
pub(super) const NEW_CERTIFICATE: &str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc";

/// One node grows to three, and a rollback shrinks it again. Its data outlives the release.
pub(super) fn plaintext(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    let install = "install shop chart -f chart/ci/plaintext-values.yaml";
    expect_failure(cluster.kubectl("run unrestricted --image=milena"), "violates PodSecurity")?;
    release.helm(install)?;
    check_healing(release)?;
    let machine = cluster.machine_of("shop-broker-0")?;
    let node = cluster.kubectl(&format!("get node {machine} -o jsonpath={{.status.addresses[0].address}}"))?;
    sandbox.connect_to(&format!("{node}:9094"))?;
    release.await_json("cluster describe", "/brokers/0/address", &json!(format!("{node}:9094")))?;
    sandbox.connect_to("shop-broker-0.shop-nodes.kafka.svc:9092")?;
    let count = sandbox.under_load(|| {
        release.upgrade("brokers.replicas=3")?;
        release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
        sandbox.milena("cluster rebalance --execute")?;
        release.helm("rollback shop 1")?;
        release.await_nodes(&[0], &[0])
    })?;

    let volume = "brokers.volumes.data-1.size=1Gi";
    expect_failure(release.upgrade(volume), "--cascade=orphan")?;
    cluster.kubectl("delete statefulset shop-broker --cascade=orphan")?;
    release.upgrade(volume)?;
    release.await_json("cluster log-dirs", "/1/broker", &json!(0))?;
    expect_failure(release.helm(&install.replace("install", "upgrade")), "volumes")?;

    release.helm("uninstall shop --cascade=foreground")?;
    release.helm(&format!("install shop chart --set brokers.replicas=1,{volume}"))?;
    release.log_in_as_admin("shop.kafka.svc:9092")?;
    release.await_nodes(&[0], &[0])?;
    sandbox.check_load(count)
}

/// The user's Secrets apply without a restart, the quorum scales, and its last volume is lost.
pub(super) fn separate(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    define(release, "cert-manager.io", "Certificate")?;
    define(release, "monitoring.coreos.com", "ServiceMonitor")?;
    sandbox.run(&format!("{NEW_CERTIFICATE} -subj /CN=ca -keyout ca.key -out ca.crt"))?;
    let set_secrets = |password: &str| {
        let names = "-subj /CN=public -addext subjectAltName=DNS:*.kafka.test";
        sandbox.run(&format!("{NEW_CERTIFICATE} {names} -keyout public.key -out public.crt"))?;
        apply_secret(release, "tls public --cert=public.crt --key=public.key")?;
        apply_secret(release, &format!("generic people --from-literal=admin={password}\r\n --from-literal=bob=b"))?;
        release.log_in("shop-broker-0.kafka.test:9094", "public.crt", "admin", password)
    };
    set_secrets("first")?;
    std::thread::scope(|scope| {
        let install = scope.spawn(|| release.helm("install shop chart -f chart/ci/separate-values.yaml"));
        let issued = issue_certificate(release);
        install.join().expect("the install has panicked").and(issued)
    })?;
    release.await_nodes(&[0], &[1000])?;
    check_healing(release)?;
    set_secrets("$(POD),'`=]é")?;
    release.await_nodes(&[0], &[1000])?;

    sandbox.under_load(|| {
        release.upgrade("controllers.replicas=3")?;
        release.await_nodes(&[0], &[1000, 1001, 1002])?;
        release.upgrade("controllers.replicas=1")?;
        release.await_nodes(&[0], &[1000])
    })?;
    release.log_in("shop.kafka.svc:9092", "ca.crt", "bob", "b")?;
    expect_failure(sandbox.milena("topic create denied"), "AUTHORIZATION_FAILED")?;

    let refusal = "no cluster is created";
    let earlier = cluster.count_in_log("shop-controller-0", refusal)?;
    release.lose_volume("shop-controller-0")?;
    cluster.await_log("shop-controller-0", refusal, earlier + 1)?;
    ensure!(cluster.count_in_log("shop-controller-0", CREATED)? == 1, "a second cluster was created");
    Ok(())
}

/// A client outside writes through scaling, a rolling upgrade, a drained machine and the loss of a volume.
pub(super) fn combined(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    apply_secret(release, "generic store --from-literal=AWS_ACCESS_KEY_ID=unused")?;
    let claim = json!({ "accessModes": ["ReadWriteMany"], "resources": { "requests": { "storage": "1Gi" } } });
    create(
        release,
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "tier" }, "spec": claim }),
    )?;
    for machine in MACHINES {
        cluster.kubectl(&format!("label node {machine} topology.kubernetes.io/zone=zone-{machine}"))?;
    }
    release.helm("install shop chart -f chart/ci/combined-values.yaml")?;
    let addresses = cluster.kubectl("get services -o jsonpath={..loadBalancer.ingress[0].ip}")?;
    release.log_in_as_admin(&(addresses.replace(' ', ":9094,") + ":9094"))?;
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
    check_features(release)?;
    check_http(release)?;

    let secrets = || cluster.kubectl("get secrets shop-ca shop-users -o jsonpath={..data}");
    let generated = secrets()?;
    sandbox.under_load(|| {
        release.upgrade("brokers.replicas=5")?;
        release.await_nodes(&[0, 1, 2, 3, 4], &[0, 1, 2])?;
        ensure!(cluster.count_in_log("shop-broker-0", "SIGTERM")? == 0, "adding brokers has restarted a pod");
        sandbox.milena("cluster rebalance --execute")?;
        release.upgrade("image.tag=next,controllers.replicas=5")?;
        release.await_nodes(&[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4])?;
        cluster.await_log("shop-broker-0", "milena: stopped in order", 1)?;

        expect_failure(release.upgrade("brokers.replicas=2"), "pre-upgrade")?;
        cluster.await_log("shop-drain", "keep more brokers", 1)?;
        release.await_nodes(&[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4])?;
        release.upgrade("brokers.replicas=4,controllers.replicas=3")?;
        release.await_nodes(&[0, 1, 2, 3], &[0, 1, 2])?;

        let machine = cluster.machine_of("shop-broker-1")?;
        cluster.kubectl(&format!("drain {machine} --delete-emptydir-data --ignore-daemonsets --timeout=10m"))?;
        cluster.kubectl(&format!("uncordon {machine}"))?;
        release.await_nodes(&[0, 1, 2, 3], &[0, 1, 2])?;

        release.lose_volume("shop-broker-0")?;
        release.upgrade("brokers.replicas=5")?;
        release.await_nodes(&[0, 1, 2, 3, 4], &[0, 1, 2])
    })?;
    ensure!(cluster.count_in_log("shop-broker-0", CREATED)? == 1, "a second cluster was created");
    ensure!(secrets()? == generated, "an upgrade has changed a Secret");
    expect_failure(release.upgrade("controllers.separate=true"), "cannot change in an upgrade")?;
    cluster.kubectl("delete secret shop-ca")?;
    expect_failure(release.upgrade("image.tag=last"), "shop-ca is missing")
}

/// Racks, volumes, the text of settings, tiered storage, and the listeners between nodes.
fn check_features(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    let machine = cluster.machine_of("shop-broker-1")?;
    release.await_json("cluster describe", "/brokers/1/rack", &json!(format!("zone-{machine}")))?;
    release.await_json("cluster log-dirs", "/5/broker", &json!(2))?;
    let configs = sandbox.milena("config describe broker 0 --all -o json")?;
    let value = json!("a \"b\" \\n $(POD) $$ `c` {{ .Release.Name }} é\nnode.id=7").to_string();
    ensure!(configs.contains(&value), "no setting is {value}");

    sandbox.milena("topic create tiered -p 1 -c remote.storage.enable=true -c segment.bytes=1MiB")?;
    sandbox.milena("perf produce tiered -n 3000 -s 1000")?;
    let segments =
        || release.exec("shop-broker-0", "find tier -name lost+found -prune -o -path *tiered* -name *.log -print");
    poll("a remote segment", segments, |files| !files.is_empty())?;

    sandbox.write("anonymous", "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.crt")?;
    expect_failure(sandbox.run("milena topic list -b shop.kafka.svc:9091 --command-config anonymous"), "ertificate")
}

/// The healing pod reaches the cluster as a super user.
pub(super) fn check_healing(release: &Release<'_>) -> Result<()> {
    wait_for("a plan in the healing pod", || release.exec("deployment/shop-healing", "milena cluster heal")).map(drop)
}

/// The registry, and the console as its ingress calls it.
pub(super) fn check_http(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    let password = cluster.secret("shop-users", "admin")?;
    let curl = |line: &str| sandbox.run(&format!("curl -sS --fail-with-body --cacert ca.crt -b jar -c jar {line}"));
    let register = r#"https://shop.kafka.svc:8081/subjects/orders-value/versions --json {"schema":"\"int\""}"#;
    expect_failure(curl(register), "40101")?;
    curl(&format!("--user admin:{password} {register}"))?;

    let console = "--connect-to ::shop-console.kafka.svc:9080 http://console.example.com/kafka";
    let form = curl(&format!("{console}/login"))?;
    let token = form.split(r#"name="csrf" value=""#).nth(1).and_then(|rest| rest.split('"').next());
    let login = format!("csrf={}&user=admin&password={password}", token.context("no login form")?);
    curl(&format!("{console}/login -H Origin:http://console.example.com -d {login}"))?;
    let page = curl(&format!("{console}/schemas"))?;
    ensure!(page.contains("orders-value") && page.contains(r#"href="/kafka/topics""#), "{page}");
    Ok(())
}

pub(super) fn apply_secret(release: &Release<'_>, arguments: &str) -> Result<()> {
    let Release { sandbox, cluster } = release;
    sandbox.write("secret.yaml", &cluster.kubectl(&format!("create secret {arguments} --dry-run=client -o yaml"))?)?;
    cluster.kubectl("apply -f secret.yaml").map(drop)
}

/// Lets the API server store an operator's objects, with any fields.
fn define(release: &Release<'_>, group: &str, kind: &str) -> Result<()> {
    let plural = kind.to_lowercase() + "s";
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": {
            "group": group,
            "scope": "Namespaced",
            "names": { "kind": kind, "plural": plural },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    });
    create(release, &definition)?;
    wait_for(kind, || release.cluster.kubectl(&format!("get {plural}"))).map(drop)
}

fn create(release: &Release<'_>, object: &Value) -> Result<()> {
    release.sandbox.write("object.json", &object.to_string())?;
    release.cluster.kubectl("create -f object.json").map(drop)
}

/// Does what cert-manager would do with the release's Certificate.
fn issue_certificate(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    let spec = wait_for("the Certificate", || cluster.kubectl("get certificate shop -o jsonpath={.spec}"))?;
    let spec: Value = serde_json::from_str(&spec)?;
    let names = Vec::from_iter(items(&spec["dnsNames"]).iter().map(text)).join(",DNS:");
    sandbox.run(&format!(
        "{NEW_CERTIFICATE} -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt -subj /OU={}/CN={} \
         -addext basicConstraints=CA:false -addext subjectAltName=DNS:{names}",
        text(&spec["subject"]["organizationalUnits"][0]),
        text(&spec["commonName"]),
    ))?;
    apply_secret(release, &format!("generic {} --from-file=tls.key,tls.crt,ca.crt", text(&spec["secretName"])))
}
