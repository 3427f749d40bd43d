//! `resync` and `failback` between clusters with ACLs, schemas and a protected copy.

use std::collections::BTreeMap;

use milena_client::admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_config::mirror::key;
use milena_operations::mirror::local_allows::Choice;
use milena_sim::{LinkFault, Simulation, run};
use milena_testkit::each_seed;
use serde_json::json;

use super::link::Link;
use super::operator::{Command, Pairs};
use super::rejoin::lose_power_during;
use super::site::Site;
use super::{TOPIC, await_value};
use crate::registry::{call, register};

const PROPERTIES: &str = "
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:ANONYMOUS
    log.flush.interval.messages=1
";
const WITH_ACLS: Pairs = &[(key::ACLS, "true")];
/// A compacted topic, which only the standby protects.
const TABLE: &str = "table";
const PROTECTION: &str = "milena.policy.p.topics=table\nmilena.policy.p.protect=true";
const RETENTION: &str = "retention.ms";
const POLICY: &str = "cleanup.policy";
const DAY_MS: &str = "86400000";

fn right(user: &str) -> Acl {
    Acl {
        resource_type: AclResourceType::TOPIC,
        resource_name: TOPIC.into(),
        pattern_type: AclPatternType::LITERAL,
        principal: format!("User:{user}"),
        host: "*".into(),
        operation: AclOperation::READ,
        permission: AclPermission::ALLOW,
    }
}

fn grant(sim: &mut Simulation, site: &Site, user: &str) {
    let acls = vec![right(user)];
    site.admin(sim, async |admin| admin.create_acls(acls).await).unwrap().remove(0).1.unwrap();
}

fn revoke(sim: &mut Simulation, site: &Site, user: &str) {
    let filters = vec![AclFilter::from(right(user))];
    site.admin(sim, async |admin| admin.delete_acls(filters).await).unwrap().remove(0).1.unwrap();
}

/// `users` are sorted.
fn await_rights(sim: &mut Simulation, site: &Site, users: &[&str]) {
    let read = |sim: &mut Simulation| {
        let mut acls = site.admin(sim, async |admin| admin.describe_acls(&AclFilter::default()).await).unwrap();
        acls.sort();
        acls
    };
    await_value(sim, read, |acls| acls.iter().cloned().eq(users.iter().map(|user| right(user))));
}

/// Every schema id that a cluster has given out, with its subject.
#[derive(Default)]
struct Schemas(BTreeMap<i64, String>);

impl Schemas {
    fn register(&mut self, sim: &mut Simulation, site: &Site, subject: &str) {
        let id = register(sim, site.nodes[0], subject);
        assert_eq!(self.0.insert(id, subject.to_owned()), None, "id {id} also names {subject}");
    }

    /// The ids of stranded schemas must name none.
    fn check(&self, sim: &mut Simulation, site: &Site) {
        for (id, subject) in &self.0 {
            let read = |sim: &mut Simulation| call(sim, site.nodes[0], &format!("GET /schemas/ids/{id}/subjects"), "");
            if subject.starts_with("stranded") {
                assert_eq!(read(sim)["error_code"], 40403, "id {id} of {subject}");
            } else {
                await_value(sim, read, |found| *found == json!([subject]));
            }
        }
    }
}

/// Sets wrong configs at the source, and takes each back. The protected copy never keeps less than before.
fn slip_and_undo(sim: &mut Simulation, link: Link<'_>) {
    let await_config = |sim: &mut Simulation, key: &str, value: &str| {
        await_value(sim, |sim| link.target.config(sim, TABLE, key), |current| current == value);
    };

    for (key, right, wrong, on_copy) in [(RETENTION, DAY_MS, "-1", "-1"), (POLICY, "compact", "delete", "")] {
        link.source.set_config(sim, TABLE, key, wrong);
        await_config(sim, key, on_copy);
        if sim.random_below(2) == 0 {
            link.target.restart(sim);
        }
        link.source.set_config(sim, TABLE, key, right);
        await_config(sim, key, right);
    }

    link.source.set_config(sim, TABLE, RETENTION, "60000");
    await_value(
        sim,
        |sim| link.reports(sim),
        |reports| reports.iter().any(|it| it.status.contains("config-protected")),
    );
    assert_eq!(link.target.config(sim, TABLE, RETENTION), DAY_MS);
    link.source.set_config(sim, TABLE, RETENTION, DAY_MS);
}

/// Steps 2 to 5 of the manual. `user` loses a right while the primary is away, and also names the records.
fn fail_over_and_back(sim: &mut Simulation, link: Link<'_>, user: &'static str, schemas: &mut Schemas) {
    let Link { source: primary, target: standby } = link;
    let back = link.reversed();
    grant(sim, primary, user);
    await_rights(sim, standby, &["app", user]);
    schemas.register(sim, primary, &format!("before-{user}"));
    slip_and_undo(sim, link);
    for topic in [TOPIC, TABLE, milena_registry::TOPIC] {
        link.await_copy(sim, topic);
    }

    link.disturb(sim, LinkFault::Reject);
    schemas.register(sim, primary, &format!("stranded-{user}"));
    primary.write(sim, TOPIC, "stranded");
    link.run(sim, Command::Force { gap: 0 });
    standby.write(sim, TOPIC, user);
    schemas.register(sim, standby, &format!("during-{user}"));
    revoke(sim, standby, user);
    await_rights(sim, standby, &["app"]);
    sim.repair_links();

    // The primary's topics may still look as the previous failback has left them.
    back.expect_error(sim, Command::Failback, "no mirror");
    back.expect_error(sim, Command::Resync(WITH_ACLS, Choice::Undecided), &format!("User:{user}"));
    lose_power_during(sim, back, Command::Resync(WITH_ACLS, Choice::Drop), 150);
    await_rights(sim, primary, &["app"]);

    back.run(sim, Command::Failback);
    primary.write(sim, TOPIC, "back");
    schemas.register(sim, primary, &format!("after-{user}"));
    lose_power_during(sim, link, Command::Resync(&[], Choice::Undecided), 150);
    link.await_copy(sim, TOPIC);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn two_ways_back_in_a_row_keep_the_records_the_rights_the_schema_ids_and_the_configs_right() {
    each_seed(3, |seed| {
        run(seed, |sim| {
            let a = &Site::start(sim, 0, if seed % 3 == 2 { 3 } else { 1 }, PROPERTIES);
            let b = &Site::start(sim, 1, 1, &[PROPERTIES, PROTECTION].concat());
            let link = Link { source: a, target: b };
            grant(sim, a, "app");
            a.create_topic(sim, TABLE, &[(POLICY, "compact"), (RETENTION, DAY_MS)]);
            a.write(sim, TABLE, "row");
            link.follow(sim, "common", WITH_ACLS);

            let mut schemas = Schemas::default();
            for user in ["bob", "eve"] {
                fail_over_and_back(sim, link, user, &mut schemas);
            }

            for site in [a, b] {
                assert_eq!(site.words(sim, TOPIC), "common bob back eve back");
                assert_eq!(site.words(sim, TABLE), "row");
                assert_eq!([POLICY, RETENTION].map(|key| site.config(sim, TABLE, key)), ["compact", DAY_MS]);
                await_rights(sim, site, &["app"]);
                schemas.check(sim, site);
            }
        });
    });
}
