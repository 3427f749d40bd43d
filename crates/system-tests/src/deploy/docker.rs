//! The commands of docs/start/docker.md, and what happens to their containers afterwards.

use std::fs;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;

use crate::sandbox::{Sandbox, archive};

const COMPOSE: &str = "docker compose -f repository/docker/compose.yaml";
/// The exit code of a container that Docker has killed, 10 s after SIGTERM.
const KILLED: &str = "137";

/// Single containers: with the defaults, with a volume, and with Milena's own commands as process 1.
pub(super) fn image(sandbox: &Sandbox) -> Result<()> {
    sandbox.build_image()?;
    let layers = "docker save milena | tar -xC /tmp; for layer in /tmp/blobs/*/*; do tar -tf $layer || true; done";
    let copies = sandbox.shell(layers)?.lines().filter(|path| *path == "opt/kafka/bin/milena").count();
    ensure!(copies == 1, "{copies} layers have the binary");

    sandbox.connect_to("localhost:9092")?;
    with_defaults(sandbox)?;
    with_a_volume(sandbox)?;
    with_commands(sandbox)
}

fn with_defaults(sandbox: &Sandbox) -> Result<()> {
    run_documented(sandbox, "-p 127.0.0.1:9080:9080", "")?;
    sandbox.under_load(|| sandbox.run("docker restart node").map(drop))?;

    for page in ["9080/topics", "9080/metrics", "8081/subjects"] {
        sandbox.await_output(&format!("curl -sS --fail localhost:{page}"), "")?;
    }
    sandbox.run("docker exec node nc -z localhost 9092")?;
    let topics =
        sandbox.run("docker exec node ./opt/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list")?;
    ensure!(topics.contains("load"), "{topics}");
    stop(sandbox, "node")
}

/// The data outlives its containers, which need no more rights than OpenShift gives, and little memory.
fn with_a_volume(sandbox: &Sandbox) -> Result<()> {
    let confined = "--user 1000650000:0 --cap-drop ALL --security-opt no-new-privileges --memory 128m";
    for part in ["-v milena-data:", "milena milena start"] {
        run_documented(sandbox, part, confined)?;
        sandbox.under_load(|| {
            sandbox.run("docker rm --force node")?;
            run_documented(sandbox, part, confined)
        })?;

        let log = sandbox.shell("docker logs node 2>&1")?;
        ensure!(log.contains("128 MiB"), "the node has not found its memory limit: {log}");
        stop(sandbox, "node")?;
    }
    Ok(())
}

fn with_commands(sandbox: &Sandbox) -> Result<()> {
    for flags in ["", " --nodes 3", " --secure", " --secure --nodes 3"] {
        sandbox.run(&format!("docker run --detach --name node milena milena start{flags}"))?;
        sandbox.await_output("docker logs node 2>&1", "ready after")?;
        stop(sandbox, "node")?;
    }

    // The kernel ends process 1 only for a signal that it handles. Nothing listens in these containers.
    for command in [
        "cluster health --wait 600",
        "start --node-id 1 --listen localhost:9092 --join localhost:9093,localhost:9193,localhost:9293",
    ] {
        sandbox.run(&format!("docker run --detach --name waiting milena milena {command}"))?;
        let handled =
            "mask=$(docker exec waiting sed -n 's/^SigCgt:\\s*/0x/p' /proc/1/status); echo $((mask >> 14 & 1))";
        sandbox.await_output(handled, "1")?;
        sandbox.run("docker stop waiting")?;
        ensure!(inspect(sandbox, "waiting", "State.ExitCode")? != KILLED, "`milena {command}` has ignored SIGTERM");
        sandbox.run("docker rm waiting")?;
    }
    Ok(())
}

/// Starts the container `node` by the manual's `docker run` that has this text, with further options.
fn run_documented(sandbox: &Sandbox, part: &str, options: &str) -> Result<()> {
    let manual = fs::read_to_string(cache::repository().join("docs/start/docker.md"))?.replace("\\\n", "");
    let line = manual.lines().find(|line| line.starts_with("    docker run") && line.contains(part));
    let line = line.with_context(|| format!("the manual has no command with `{part}`"))?;

    sandbox.shell(
        &line.replace(" --rm", "").replace("docker run", &format!("docker run --detach --name node {options}")),
    )?;
    sandbox.milena("cluster health --wait 120").map(drop)
}

/// Stops and removes a container, whose process must end in order before Docker kills it.
fn stop(sandbox: &Sandbox, container: &str) -> Result<()> {
    sandbox.run(&format!("docker stop {container}"))?;
    let code = inspect(sandbox, container, "State.ExitCode")?;
    ensure!(code == "0", "{container} has exited with code {code}");
    sandbox.shell(&format!("docker logs {container} >>logs/{container}.log 2>&1; docker rm {container}")).map(drop)
}

/// A field of a container, as JSON.
fn inspect(sandbox: &Sandbox, container: &str, field: &str) -> Result<String> {
    sandbox.shell(&format!("docker inspect --format '{{{{json .{field}}}}}' {container}"))
}

/// The cluster outlives a kill, a stopped node and a restart of the engine, and its nodes stop in turn.
pub(super) fn compose(sandbox: &Sandbox) -> Result<()> {
    let compose = |line: &str| sandbox.run(&format!("{COMPOSE} {line}"));
    let await_health = || sandbox.milena("cluster health --brokers 3 --voters 3 --wait 120").map(drop);
    sandbox.build_image()?;
    compose(&format!("build --build-arg ARCHIVE={}", archive()))?;
    compose("up --wait")?;
    sandbox.connect_to("localhost:19092,localhost:29092,localhost:39092")?;
    await_health()?;
    for page in (1..=3).flat_map(|n| [format!("{n}9080/schemas"), format!("{n}8081/subjects")]) {
        sandbox.await_output(&format!("curl -sS --fail localhost:{page}"), "")?;
    }

    let count = sandbox.under_load(|| {
        compose("kill milena-1")?;
        compose("start milena-1")?;
        await_health()?;

        compose("stop milena-3")?;
        for node in ["milena-milena-1-1", "milena-milena-2-1"] {
            let check = inspect(sandbox, node, "Config.Healthcheck.Test")?;
            let check: Vec<String> = serde_json::from_str(&check)?;
            let outcome = sandbox.command(&format!("docker exec {node}")).args(&check[1..]).status()?;
            ensure!(outcome.success(), "{node} is unhealthy while another node is stopped");
        }
        compose("up --wait")?;
        await_health()?;

        sandbox.run("engine stop")?;
        sandbox.run("engine start")?;
        await_health()
    })?;

    // The last node has no quorum to hand its partitions to.
    for n in [3, 2, 1] {
        stop(sandbox, &format!("milena-milena-{n}-1"))?;
    }
    compose("up --wait")?;
    await_health()?;
    sandbox.check_load(count)
}
