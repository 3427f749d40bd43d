//! Kafka Streams has right totals after a restore with a replay.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::system;
use milena_testkit::wait::wait_for;

use super::WordCount;
use crate::compat::apps::class_path;

/// The old cluster counts half of the input. Its changelog and its output are not tiered, so the new one must count all of it.
pub(crate) fn replay(options: &Options) -> Result<()> {
    let store = tempfile::tempdir()?;
    let url = format!("file://{}", store.path().display());
    let options = options.clone().set("milena.remote.storage.url", &url).set("group.min.session.timeout.ms", "1000");

    let mut old = options.clone().start()?;
    // The relay begins once the cluster has created its internal topic, which its first backup shows.
    wait_for("a backup", || restore(&old, &url, &["--list"]))?;
    let mut app = WordCount::new(&class_path()?, old.dir(), old.addr().to_string(), vec!["-Drelayed=true".into()])?;
    app.feed(0)?;
    let mut before = app.run("before", "old-state")?;
    before.wait_for("half is committed", app.committed(1, 2))?;
    before.kill()?;
    old.stop()?;

    let new = options.start()?;
    let plan = restore(&new, &url, &["--force"])?;
    ensure!(plan.contains("application word-count lacks its state"), "the plan does not warn: {plan}");
    let result = restore(&new, &url, &["--force", "--replay", "word-count", "--execute"])?;
    ensure!(result.contains("writes its output again") && !result.contains("lacks input"), "{result}");

    app.move_to(new.addr().to_string());
    app.feed(1)?;
    app.run("after", "new-state")?.finish()?;
    println!("{}", app.check()?);
    Ok(())
}

fn restore(server: &Server, url: &str, flags: &[&str]) -> Result<String> {
    let Kind::Milena(binary) = server.kind() else { bail!("only Milena restores") };
    let mut command = Command::new(binary);
    command.args(["cluster", "restore", "--remote-storage", url, "--timeout", "120"]).args(flags);
    system::output(command.arg("--bootstrap-server").arg(server.addr().to_string()))
}
