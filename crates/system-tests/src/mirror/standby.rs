//! The manual's failover and failback, between two Milena nodes with TLS, SASL and ACLs.

use anyhow::{Result, ensure};
use milena_testkit::server::Server;
use milena_testkit::wait::poll;
use serde_json::Value;

use super::lab::Lab;
use super::manual::{Manual, print_stranded, write_login};
use super::site::Site;
use crate::cluster::logs::files;
use crate::security::fixtures::Fixtures;

const USERS: [&str; 4] = ["admin", "mirror", "alice", "bob"];
const MIRROR_RIGHTS: [&str; 3] = [
    "--operation Read --operation DescribeConfigs --topic *",
    "--operation Describe --group *",
    "--operation Describe --cluster",
];

pub(super) fn follow_manual(lab: &Lab) -> Result<()> {
    let fixtures = Fixtures::create()?;
    USERS.iter().try_for_each(|user| write_login(lab, &fixtures, user))?;
    let (mut east_node, east) = start(lab, &fixtures, "east")?;
    let (mut west_node, west) = start(lab, &fixtures, "west")?;
    let mut replacements = [with_logins("east", &east_node)?, with_logins("west", &west_node)?].concat();
    replacements.push(("resync east".into(), "resync east --from-config mirror.properties".into()));
    replacements.push(("failback west".into(), "failback west --from-config admin.properties".into()));
    let mut manual = Manual::open(lab, "Run a standby", &replacements)?;
    east.create("orders", "")?.write("a b")?;
    commit(east, 1)?;
    east.run(
        "kafka-acls --add --allow-principal User:alice --allow-principal User:bob --operation Read --topic orders",
    )?;

    manual.step("Create the standby")?;
    let secured = Site { lab, addr: west_node.listener("TEST")? };
    revoke("bob", east, secured)?;
    let interrupted = east.log("orders").begin("interrupted")?;
    east.log("orders").await_copy(west)?;
    west_node.kill()?;
    interrupted.end(true)?;
    commit(east, east.log("orders").write("stranded")? + 1)?;
    east_node.kill()?;
    west_node.start()?;

    manual.step("Fail over")?;
    west.await_output("group describe billing", "orders")?;
    west.expect_offset("billing", "orders", 1)?;
    west.log("orders").write("c d")?;
    west.expect_values("orders", "a b c d")?;
    commit(west, 2)?;
    west.create("returns", "")?.write("r")?;

    east_node.start()?;
    let stranded: Value = east.run(&print_stranded(3)?)?.parse()?;
    ensure!(stranded["value"] == "stranded", "{stranded}");
    manual.step("Resync")?;
    expect_saved(east, &east_node)?;
    east.expect_offset("billing", "orders", 2)?;
    west.log("orders").write("e")?;
    manual.step("Fail back")?;
    let rejected = west.log("orders").write("late");
    ensure!(rejected.is_err_and(|error| error.to_string().contains("frozen")), "west is not frozen");
    east.log("orders").begin("f")?.end(true)?;

    manual.step("Restore the standby")?;
    for (topic, values) in [("orders", "a b c d e f g"), ("returns", "r g")] {
        east.log(topic).write("g")?;
        east.log(topic).await_copy(west)?;
        [east, west].iter().try_for_each(|site| site.expect_values(topic, values))?;
    }
    // The rejoin has resumed the copying of ACLs.
    revoke("alice", east, secured)?;
    ensure!(
        !(east_node.log() + &west_node.log() + &lab.transcript()?).contains("mirror-pw"),
        "the password is in a log"
    );
    manual.finish()
}

fn start<'a>(lab: &'a Lab, fixtures: &Fixtures, name: &str) -> Result<(Server, Site<'a>)> {
    let options = lab.milena(name).listener("TEST");
    let (server, site) =
        lab.start(fixtures.configure(options, "authorizer mirror p12", &USERS.map(str::to_owned))?)?;
    for right in MIRROR_RIGHTS {
        site.run(&format!("kafka-acls --add --allow-principal User:mirror {right}"))?;
    }
    Ok((server, site))
}

/// A site's address, and the flags that the manual adds for logins.
fn with_logins(name: &str, server: &Server) -> Result<[(String, String); 2]> {
    let address = server.listener("TEST")?;
    Ok([
        (format!("-b {name}-1:9092"), format!("-b {address} --command-config admin.properties --timeout 120")),
        (format!("--from {name}-1:9092"), format!("--from {address} --from-config mirror.properties --acls")),
    ])
}

fn commit(site: Site<'_>, offset: i64) -> Result<()> {
    site.run(&format!("group reset billing --topic orders --to-offset {offset} --execute")).map(drop)
}

/// A user can read at the standby until its ACL is removed at the source.
fn revoke(user: &str, source: Site<'_>, standby: Site<'_>) -> Result<()> {
    let consume = format!("consume orders --from earliest --exit --command-config {user}.properties");
    standby.await_output(&consume, "a\nb\n")?;
    source
        .run(&format!("kafka-acls --remove --force --allow-principal User:{user} --operation Read --topic orders"))?;
    let acls = || standby.run("acl list --command-config admin.properties");
    poll("the revocation", acls, |acls| !acls.contains(user))?;
    standby.expect_failure(&consume, "AUTHORIZATION")
}

/// The cut file has the stranded record, and none that both sides have.
fn expect_saved(site: Site<'_>, server: &Server) -> Result<()> {
    let mut dump = String::new();
    for file in files(&server.data_dir().join("orders-0"), "cut")? {
        dump +=
            &site.lab.execute(&format!("log dump --print-data-log {}", file.strip_prefix(&site.lab.dir)?.display()))?;
    }
    ensure!(dump.contains("payload: stranded") && !dump.contains("payload: a"), "the cut files have: {dump}");
    Ok(())
}
