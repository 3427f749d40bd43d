//! Upgrades from the released chart and manifest, and restarts while something is wrong.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::system;

use super::expect_failure;
use super::release::Release;
use crate::kubernetes::kubelet::{EXPECTS_CRASH, LOST_POD};
use crate::kubernetes::network::STALE_DNS;

const RELEASED: &str = "5100c318da6b4e57b8502433096eceba47544384";
/// The last release whose jobs sign in their main container.
const WITHOUT_SIGNER: &str = "40413cadb0a698ea5b9d56decb44ac3ae33c2b40";

/// No change stops a pod while another is down or unreachable, and an upgrade repairs pods that are down.
pub(super) fn rollouts(release: &Release<'_>) -> Result<()> {
    let api = release.api;
    unpack(release, RELEASED)?;
    upgrade_manifest(release)?;

    release.helm("install shop deploy/helm/milena --set minReadySeconds=1")?;
    release.log_in_as_admin("shop.kafka.svc:9092")?;
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
    let kept = || api.kubectl("get sts,pvc,service,secret -l app.kubernetes.io/instance -o jsonpath={..metadata.uid}");
    let before = kept()?;
    release.under_load(|| {
        // Kubernetes still takes this pod for ready.
        api.write(LOST_POD, "shop-broker-1")?;
        stalls_at(release, 1, "terminating", || release.start_helm("upgrade shop chart --reuse-values"))?;
        fs::remove_file(api.path(LOST_POD))?;
        finish(release)?;

        api.write(STALE_DNS, "")?;
        stalls_at(release, 0, "no response", || api.kubectl("rollout restart statefulset shop-broker"))?;
        fs::remove_file(api.path(STALE_DNS))?;
        finish(release)?;

        let invalid = format!(r"config.num\.partitions=many,brokers.podAnnotations.{EXPECTS_CRASH}=yes");
        let upgrade = format!("upgrade shop chart --reuse-values --set {invalid}");
        stalls_at(release, 0, "not running", || release.start_helm(&upgrade))
    })?;
    let machines = api.kubectl("get pods -l app.kubernetes.io/component=broker -o jsonpath={..nodeName}")?;
    ensure!(BTreeSet::from_iter(machines.split(' ')).len() == 3, "the voters are on the machines {machines}");

    api.kubectl("delete pod shop-broker-1 shop-broker-2")?;
    release.helm("rollback shop 2")?;
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])?;
    ensure!(kept()? == before, "an object was replaced");
    for values in ["fullnameOverride=other", "nameOverride=shop"] {
        expect_failure(release.upgrade(values), "cannot change in an upgrade")?;
    }

    release.helm("rollback shop 1")?;
    let strategy = api.kubectl("get statefulset shop-broker -o jsonpath={..rollingUpdate.partition}")?;
    ensure!(strategy == "0", "nothing replaces the pods of the released chart");
    release.await_nodes(&[0, 1, 2], &[0, 1, 2])
}

/// The drain before an upgrade or a rollback has the containers of one chart, and the scripts of the other.
pub(super) fn drains(release: &Release<'_>) -> Result<()> {
    unpack(release, WITHOUT_SIGNER)?;
    release
        .helm("install shop deploy/helm/milena --set minReadySeconds=1,brokers.replicas=2,controllers.replicas=1")?;
    release.log_in_as_admin("shop.kafka.svc:9092")?;

    release.upgrade("brokers.replicas=1")?;
    release.await_nodes(&[0], &[0])?;

    release.upgrade("brokers.replicas=3")?;
    release.helm("rollback shop 1")?;
    release.await_nodes(&[0, 1], &[0])
}

/// Writes the directory `deploy` of a commit.
fn unpack(release: &Release<'_>, commit: &str) -> Result<()> {
    let mut git = Command::new("git");
    git.args(["archive", commit, "deploy", "--output"])
        .arg(release.api.path("deploy.tar"))
        .current_dir(cache::repository());
    system::run(&mut git).with_context(|| format!("the clone lacks commit {commit}"))?;
    release.run("tar -xf deploy.tar").map(drop)
}

/// Without nodes, whose entry point the stand-in for the kubelet lacks.
fn upgrade_manifest(release: &Release<'_>) -> Result<()> {
    let api = release.api;
    let file = "deploy/kubernetes.yaml";
    for path in [api.path(file), cache::repository().join(file)] {
        let manifest = fs::read_to_string(path)?;
        api.write("manifest.yaml", &manifest.replace("replicas: 3", "replicas: 0"))?;
        api.kubectl("apply --warnings-as-errors -f manifest.yaml")?;
    }
    api.kubectl("rollout status deployment milena-rollout --timeout=2m")?;
    api.kubectl("delete -f manifest.yaml").map(drop)
}

/// Checks that the rollout of a change waits for one broker, and has stopped no other.
fn stalls_at(release: &Release<'_>, broker: u8, reason: &str, change: impl FnOnce() -> Result<String>) -> Result<()> {
    let selector = format!("apps.kubernetes.io/pod-index,apps.kubernetes.io/pod-index!={broker}");
    let others =
        || release.api.kubectl(&format!("get pods -l {selector} -o jsonpath={{..uid}}{{..deletionTimestamp}}"));
    let before = others()?;
    let line = format!("waiting for shop-broker-{broker} ({reason}");
    fs::write(release.api.path("logs/rollout"), "")?;
    change()?;
    release.await_log("rollout", &line, 1)?;
    ensure!(!before.is_empty() && others()? == before, "another pod has stopped while {line})");
    Ok(())
}

fn finish(release: &Release<'_>) -> Result<()> {
    release.api.kubectl("wait statefulset shop-broker --for=jsonpath={.status.updatedReplicas}=3 --timeout=10m")?;
    release.api.kubectl("rollout status deployment shop-rollout --timeout=10m").map(drop)
}
