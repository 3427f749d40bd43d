//! Upgrades from the released chart and manifest, and restarts while something is wrong.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::system;

use super::release::Release;
use crate::kubernetes::cluster::EXPECTS_CRASH;
use crate::{PREVIOUS_RELEASE, expect_failure};

/// No change stops a pod while another is down or unreachable, and an upgrade repairs pods that are down.
pub(super) fn rollouts(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, cluster } = release;
    unpack(release)?;
    // The upgrade must then take the StatefulSet over from Kubernetes' own rolling update.
    release.helm("install shop deploy/helm/milena --set minReadySeconds=1,rollout.enabled=false")?;
    release.log_in_as_admin("shop.kafka.svc:9092")?;
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
    let kept =
        || cluster.kubectl("get sts,pvc,service,secret -l app.kubernetes.io/instance -o jsonpath={..metadata.uid}");
    let before = kept()?;
    sandbox.under_load(|| {
        // The tag changes the pods, also while the two charts have the same version.
        let upgrade = "upgrade shop chart --reuse-values --set rollout.enabled=true,image.tag=next";
        // Kubernetes still takes this pod for ready.
        cluster.without_machine(&cluster.machine_of("shop-broker-1")?, || {
            stalls_at(release, 1, "terminating", || release.start_helm(upgrade))
        })?;
        finish(release, "shop-broker", "shop-rollout")?;

        sandbox.run("kubernetes freeze_dns")?;
        stalls_at(release, 0, "no response", || cluster.kubectl("rollout restart statefulset shop-broker"))?;
        sandbox.run("kubernetes thaw_dns")?;
        finish(release, "shop-broker", "shop-rollout")?;

        let invalid = format!(r"config.num\.partitions=many,brokers.podAnnotations.{EXPECTS_CRASH}=yes");
        let upgrade = format!("upgrade shop chart --reuse-values --set {invalid}");
        stalls_at(release, 0, "not running", || release.start_helm(&upgrade))
    })?;
    let machines = cluster.kubectl("get pods -l app.kubernetes.io/component=broker -o jsonpath={..nodeName}")?;
    ensure!(BTreeSet::from_iter(machines.split(' ')).len() == 3, "the voters are on the machines {machines}");

    cluster.kubectl("delete pod shop-broker-1 shop-broker-2")?;
    release.helm("rollback shop 2")?;
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
    ensure!(kept()? == before, "an object was replaced");
    for values in ["fullnameOverride=other", "nameOverride=shop"] {
        expect_failure(release.upgrade(values), "cannot change in an upgrade")?;
    }

    release.helm("rollback shop 1")?;
    let strategy = cluster.kubectl("get statefulset shop-broker -o jsonpath={..rollingUpdate.partition}")?;
    ensure!(strategy == "0", "nothing replaces the pods of the released chart");
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])
}

/// The plain manifest is upgraded from its release, and outlives the loss of a volume.
pub(super) fn manifest(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, .. } = release;
    let apply = |file: &str| {
        // The pause lets DNS caches of 30 s expire, and the sandbox's are shorter.
        let manifest = format!("sed 's/minReadySeconds: 30/minReadySeconds: 5/' {file}");
        sandbox.shell(&format!("{manifest} | kubectl apply --warnings-as-errors -f -"))
    };
    unpack(release)?;
    // The tag differs from the current one, also before the version is raised.
    sandbox.shell("sed -i 's/image: milena:.*/image: milena:next/' deploy/kubernetes.yaml")?;
    apply("deploy/kubernetes.yaml")?;
    sandbox.connect_to("milena.kafka.svc:9092")?;
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
    expect_failure(release.helm("install shop chart"), "use another namespace")?;

    sandbox.under_load(|| {
        apply("repository/deploy/kubernetes.yaml")?;
        finish(release, "milena", "milena-rollout")?;

        release.lose_volume("milena-1")?;
        release.await_nodes(&[0, 1, 2], &[0, 1, 2])
    })?;
    Ok(())
}

/// The drain before an upgrade or a rollback has the containers of one chart, and the scripts of the other.
pub(super) fn drains(release: &Release<'_>) -> Result<()> {
    unpack(release)?;
    release
        .helm("install shop deploy/helm/milena --set minReadySeconds=1,brokers.replicas=2,controllers.replicas=1")?;
    release.log_in_as_admin("shop.kafka.svc:9092")?;

    release.upgrade("brokers.replicas=1")?;
    release.await_nodes(&[0], &[0])?;

    release.upgrade("brokers.replicas=3")?;
    release.helm("rollback shop 1")?;
    release.await_nodes(&[0, 1], &[0])
}

/// Writes the directory `deploy` of the previous release.
fn unpack(release: &Release<'_>) -> Result<()> {
    let Release { sandbox, .. } = release;
    let mut git = Command::new("git");
    git.args(["archive", PREVIOUS_RELEASE, "deploy", "--output"])
        .arg(sandbox.path("deploy.tar"))
        .current_dir(cache::repository());
    system::run(&mut git).with_context(|| format!("the clone lacks commit {PREVIOUS_RELEASE}"))?;
    sandbox.run("tar -xf deploy.tar").map(drop)
}

/// Checks that the rollout of a change waits for one broker, and has stopped no other.
fn stalls_at(release: &Release<'_>, broker: u8, reason: &str, change: impl FnOnce() -> Result<String>) -> Result<()> {
    let Release { cluster, .. } = release;
    let selector = format!("apps.kubernetes.io/pod-index,apps.kubernetes.io/pod-index!={broker}");
    let others = || cluster.kubectl(&format!("get pods -l {selector} -o jsonpath={{..uid}}{{..deletionTimestamp}}"));
    let before = others()?;
    let line = format!("waiting for shop-broker-{broker} ({reason}");
    let earlier = cluster.count_in_log("shop-rollout", &line)?;
    change()?;
    cluster.await_log("shop-rollout", &line, earlier + 1)?;
    ensure!(!before.is_empty() && others()? == before, "another pod has stopped while {line})");
    Ok(())
}

/// Waits until the pod of a rollout has replaced all three nodes.
fn finish(release: &Release<'_>, nodes: &str, rollout: &str) -> Result<()> {
    let Release { cluster, .. } = release;
    cluster.kubectl(&format!("wait statefulset {nodes} --for=jsonpath={{.status.updatedReplicas}}=3 --timeout=10m"))?;
    cluster.kubectl(&format!("rollout status deployment {rollout} --timeout=10m")).map(drop)
}
