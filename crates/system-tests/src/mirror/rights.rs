//! The target's brokers are not super users, and have only the ACLs that the manual lists for them.

use anyhow::{Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};

use super::lab::Lab;
use super::manual::write_login;
use super::records::Log;
use super::site::Site;
use crate::security::fixtures::Fixtures;

/// The nodes are anonymous. They can start because a resource without ACLs is open, and these close all resources.
const ACLS: [&str; 2] = [
    "User:ANONYMOUS --operation ClusterAction --operation Create --operation Describe --cluster",
    "User:ANONYMOUS --operation Read --topic * --group *",
];
/// One in each partition of `__consumer_offsets`.
const GROUPS: [&str; 3] = ["a", "b", "c"];

/// Both brokers lead partitions and coordinate groups, so the mirror needs requests between them.
pub(super) fn brokers_need_no_further_acl(lab: &Lab) -> Result<()> {
    let fixtures = Fixtures::create()?;
    write_login(lab, &fixtures, "admin")?;
    let options = fixtures.configure(lab.milena("target"), "mirror p12 authorizer open", &["admin".to_owned()])?;
    let node = |id: i32| options.clone().dir(&lab.dir.join(format!("target-{id}")));
    let cluster = Cluster::start(node(CONTROLLER_ID), [1, 2].map(|id| node(id).listener("TEST")).into())?;
    let target = Site { lab, addr: cluster.node(1).listener("TEST")? };
    let as_admin = |line: &str| format!("{line} --command-config admin.properties");
    for acl in ACLS {
        target.run(&as_admin(&format!("kafka-acls --add --allow-principal {acl}")))?;
    }
    let (_source, source) = lab.start(lab.milena("source"))?;
    let orders = source.create("orders", "--partitions 2")?;
    (0..2).try_for_each(|partition| Log { partition, ..orders }.write("a b c").map(drop))?;
    source.run(&format!("group reset {} --topic orders --to-offset 2 --execute", GROUPS.join(" ")))?;

    target.run(&as_admin(&format!("mirror create old --from {} --execute", source.addr)))?;
    target.run(&as_admin("mirror describe old --wait 2m"))?;
    source.run("topic delete-records orders:0:1 orders:1:1")?;
    target.await_output(&as_admin("kafka-get-offsets --topic orders --time earliest"), "orders:0:1\norders:1:1")?;
    target.run(&as_admin("mirror promote old --execute"))?;
    for group in GROUPS {
        target.await_output(&as_admin(&format!("group describe {group}")), " 2 records behind")?;
    }
    for id in cluster.node_ids() {
        let log = cluster.node(id).log();
        let denial = log.lines().find(|line| line.contains("access denied"));
        ensure!(denial.is_none(), "node {id} has logged {denial:?}");
    }
    Ok(())
}
