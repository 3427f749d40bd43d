//! Applications whose state is in topics carry on after a promotion.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::wait::poll;
use milena_testkit::{cache, ports, registry, system};
use serde_json::{Value, json};

use super::lab::Lab;
use super::site::Site;
use crate::compat::streams::WordCount;

/// The members and the transactions of a killed application end soon.
const SHORT_TIMEOUTS: [(&str, &str); 2] =
    [("group.min.session.timeout.ms", "1000"), ("transaction.abort.timed.out.transaction.cleanup.interval.ms", "500")];

/// An exactly-once word count is killed on Kafka. It restores its store from the mirrored changelog.
pub(super) fn streams(lab: &Lab) -> Result<()> {
    let [source, target] = [lab.kafka("source")?, lab.milena("target")]
        .map(|options| SHORT_TIMEOUTS.into_iter().fold(options, |options, (key, value)| options.set(key, value)));
    let (kafka, source) = lab.start(source)?;
    let (_target, target) = lab.start(target)?;
    let mut app = WordCount::on_server(&kafka)?;
    app.feed(0)?;
    target.mirror(source.addr)?;
    let mut before = app.run("before", "old-state")?;
    before.wait_for("a fifth is committed", app.committed(1, 5))?;
    before.kill()?;
    target.await_complete()?;
    target.run("mirror promote old --execute")?;
    drop(kafka);

    app.move_to(target.addr.to_string());
    app.feed(1)?;
    app.run("after", "new-state")?.finish()?;
    app.check().map(drop)
}

/// The word count switches to a standby and back, with the manual's commands and a state directory at each site.
pub(super) fn streams_on_the_way_back(lab: &Lab) -> Result<()> {
    let node =
        |name| SHORT_TIMEOUTS.into_iter().fold(lab.milena(name), |options, (key, value)| options.set(key, value));
    let (east_node, east) = lab.start(node("east"))?;
    let (_west_node, west) = lab.start(node("west"))?;
    let mut app = WordCount::on_server(&east_node)?;
    app.feed(0)?;
    west.run(&format!("mirror create east --from {} --execute", east.addr))?;
    let mut first = app.run("first", "east-state")?;
    first.wait_for("a fifth is committed", app.committed(1, 5))?;
    first.kill()?;
    west.run("mirror failback east --execute")?;

    east.run(&format!("mirror resync west --from {} --execute", west.addr))?;
    app.move_to(west.addr.to_string());
    let mut second = app.run("second", "west-state")?;
    second.wait_for("half is committed", app.committed(1, 2))?;
    second.kill()?;
    app.feed(1)?;
    east.run("mirror failback west --execute")?;

    west.run(&format!("mirror resync east --from {} --execute", east.addr))?;
    ensure!(lab.transcript()?.contains("delete the state directories"), "no plan names the state of the application");
    fs::remove_dir_all(east_node.dir().join("east-state"))?;
    app.move_to(east.addr.to_string());
    app.run("third", "east-state")?.finish()?;
    app.check().map(drop)
}

/// Serializers find their schemas under the same ids, and a new schema gets an unused one.
pub(super) fn serializers(lab: &Lab) -> Result<()> {
    let python = crate::languages::python()?;
    let [old, new] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
    let node = |name, address| lab.milena(name).set("milena.registry.listener", address);
    let (server, source) = lab.start(node("source", &old).set("auto.create.topics.enable", "true"))?;
    let (_target, target) = lab.start(node("target", &new))?;
    let run = |phase: &str, site: Site<'_>, registry: &str| {
        let program = cache::repository().join("compat/registry/serializers.py");
        system::run(Command::new(&python).arg(program).args([
            phase,
            &site.addr.to_string(),
            &format!("http://{registry}"),
        ]))
    };
    let schemas = |address| registry::call(address, "GET /schemas", &Value::Null);
    let register = |address| registry::call(address, "POST /subjects/new/versions", &json!({"schema": "\"long\""}));
    registry::await_ready(&old)?;
    registry::await_ready(&new)?;
    run("write", source, &old)?;
    target.mirror(source.addr)?;
    run("write", source, &old)?;
    target.await_complete()?;
    let expected = schemas(&old)?;
    poll("the schemas", || schemas(&new), |copied| *copied == expected)?;
    ensure!(register(&new).is_err(), "the target's registry takes writes before the promotion");
    target.run("mirror promote old --execute")?;
    let next_id = register(&old)?["id"].take();
    drop(server);

    run("write", target, &new)?;
    run("read", target, &new)?;
    ensure!(schemas(&new)? == expected, "the serializers have registered their schemas again");
    let id = register(&new)?["id"].take();
    ensure!(id == next_id, "a new schema has the id {id} instead of {next_id}");
    Ok(())
}
