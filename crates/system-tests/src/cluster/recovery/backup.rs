//! Runs the commands of the manual's section on backups.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::wait::poll;
use milena_testkit::{cache, parallel, system};

use super::site::{ALL, Site, TOPIC};

/// A cluster is backed up, loses a topic and a user to a mistake, and is restored.
pub(super) fn follow_manual(site: &mut Site) -> Result<()> {
    let manual = fs::read_to_string(cache::repository().join("docs/operate/disaster-recovery.md"))?;
    let section = manual.split("\n## ").find(|it| it.starts_with("Backup\n")).context("no section on backups")?;
    let blocks: Vec<_> = section.split("\n\n").filter(|it| it.starts_with("    ")).collect();
    let [backup, restore] = blocks[..] else { bail!("expected the commands of a backup and of a restore: {blocks:?}") };

    site.create(TOPIC, ALL, &[])?;
    site.create("single", &[2], &[])?;
    let password = site.cluster.node(1).dir().join("password");
    fs::write(&password, "alice-secret")?;
    site.run(&format!("user set alice --password-file {}", password.display()))?;
    site.run(&format!("group reset shop --topic {TOPIC} --to 3 --execute"))?;
    backup.lines().try_for_each(|line| on_all_nodes(site, line))?;
    let state =
        |site: &Site| anyhow::Ok(site.run("export")? + &site.run("user list")? + &site.run("group describe shop")?);
    let before = state(site)?;
    ensure!(before.contains("alice") && before.contains("2 records behind"), "{before}");

    site.run(&format!("topic delete {TOPIC}"))?;
    site.run("user delete alice")?;
    on_all_nodes(site, "systemctl stop milena")?;
    on_all_nodes(site, "mv /var/lib/milena /var/lib/milena.old")?;
    restore.lines().try_for_each(|line| on_all_nodes(site, line))?;
    poll(&format!("the state of the backup, {before}"), || state(site), |after| *after == before)?;
    site.write(TOPIC)?;
    site.run("cluster health --wait 120").map(drop)
}

/// Runs a line of the manual, with each node's directory as its root.
fn on_all_nodes(site: &mut Site, line: &str) -> Result<()> {
    let line = line.replace(" /", " ./").replace("var/lib/milena", "data").replace("etc/milena", "server.properties");
    let words: Vec<_> = line.trim().trim_start_matches("runuser -u milena -- ").split(' ').collect();
    let program = match words[..] {
        ["systemctl", "stop", "milena"] => return stop_all(site),
        ["systemctl", "start", "milena"] => return site.start(ALL).and_then(|()| site.settle()),
        ["milena", "log", ..] => site.binary.clone(),
        [program @ ("tar" | "mv"), ..] => program.into(),
        _ => bail!("the test cannot follow `{line}`"),
    };
    ALL.iter().try_for_each(|id| {
        system::run(Command::new(&program).args(&words[1..]).current_dir(site.cluster.node(*id).dir()))
    })
}

fn stop_all(site: &mut Site) -> Result<()> {
    parallel::map(ALL.len(), site.cluster.nodes_mut(), |node| node.stop().map(drop)).into_iter().collect()
}
