//! Real serializers and Milena's commands read each other's records, through the built-in schema registry.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::server::{Kind, Server};
use milena_testkit::tool::Tool;
use milena_testkit::wait::wait_for;
use serde_json::Value;

use crate::{languages, system};

pub(super) fn python(server: &mut Server) -> Result<()> {
    exchange(&languages::python()?, &cache::repository().join("compat/registry/serializers.py"), server)
}

pub(super) fn node(server: &mut Server) -> Result<()> {
    let dir = &languages::node_project(Tool::NodeRegistry, &["serializers.mjs", "eslint.config.mjs"])?;
    system::run(Command::new(dir.join("node_modules/.bin/eslint")).current_dir(dir))?;
    exchange("node", &dir.join("serializers.mjs"), server)
}

fn exchange(interpreter: &str, program: &Path, server: &mut Server) -> Result<()> {
    let Kind::Milena(binary) = server.kind().clone() else {
        println!("{} did not run: Kafka has no schema registry", program.display());
        return Ok(());
    };
    let address = server.addr().to_string();
    let phase =
        |name: &str, url: &str| system::output(Command::new(interpreter).arg(program).args([name, &address, url]));
    server.set("milena.registry.listener", "127.0.0.1:0")?;
    let url = restart(server)?;
    let cases = phase("write", &url)?;
    ensure!(cases.lines().count() >= 6, "too few cases: {cases}");
    for case in cases.lines() {
        copy_twice(&binary, server, &url, &serde_json::from_str(case)?).with_context(|| case.to_owned())?;
    }
    phase("read", &restart(server)?).map(drop)
}

/// Kills and starts the server, and returns the URL of its registry.
fn restart(server: &mut Server) -> Result<String> {
    server.kill()?;
    let earlier = server.log().len();
    server.start()?;
    wait_for("the registry's URL", || {
        let log = server.log();
        let line = log[earlier..].split_once("schema registry at ").and_then(|(_, rest)| rest.split_once('\n'));
        Ok(line.context("it is not printed")?.0.to_owned())
    })
}

/// Reads the serializer's record, and writes it again from `consume -J` and from its bare value.
fn copy_twice(binary: &Path, server: &Server, url: &str, case: &Value) -> Result<()> {
    let topic = case["topic"].as_str().context("no topic")?;
    let milena = |verb: &str, flags: &[&str], input: &str| {
        let file = server.dir().join("input");
        fs::write(&file, input)?;
        let mut command = Command::new(binary);
        command.args([verb, topic, "-b", &server.addr().to_string(), "--schema-registry", url]).args(flags);
        system::output(command.arg("--value-schema=registry").stdin(File::open(file)?))
    };
    let line = milena("consume", &["--from=0", "-e", "-J", "--readable"], "")?;
    ensure!(serde_json::from_str::<Value>(&line)?["value"] == case["value"], "it is read as {line}");
    milena("produce", &["--format=json"], &line)?;
    let flags = case["flags"].as_array().into_iter().flatten().filter_map(Value::as_str);
    milena("produce", &Vec::from_iter(flags.chain(["-p0"])), &case["value"].to_string())?;
    let stored = milena("consume", &["--from=0", "-e", r"--format=%{h:hex}:%{s:hex}\n"], "")?;
    let stored: Vec<_> = stored.lines().collect();
    let mut expected = stored[0].to_owned();
    if case["omitsIndexes"] == true {
        expected.insert_str(":0000000001".len(), "00");
    }
    ensure!(stored[1..] == [expected.as_str(); 2], "the copies differ: {stored:?}");
    Ok(())
}
