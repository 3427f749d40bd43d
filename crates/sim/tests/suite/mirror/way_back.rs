//! `resync` and `failback` between clusters with ACLs.

use milena_client::admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_config::mirror::key;
use milena_operations::mirror::local_allows::Choice;
use milena_sim::{LinkFault, Simulation, run};
use milena_testkit::each_seed;

use super::link::Link;
use super::operator::{Command, Pairs};
use super::rejoin::lose_power_during;
use super::site::Site;
use super::{TOPIC, await_value};

const PROPERTIES: &str = "
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
    super.users=User:ANONYMOUS
    log.flush.interval.messages=1
";
const WITH_ACLS: Pairs = &[(key::ACLS, "true")];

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

/// Steps 2 to 5 of the manual. `user` loses a right while the primary is away, and also names the records.
fn fail_over_and_back(sim: &mut Simulation, link: Link<'_>, user: &'static str) {
    let Link { source: primary, target: standby } = link;
    let back = link.reversed();
    grant(sim, primary, user);
    await_rights(sim, standby, &["app", user]);
    link.await_copy(sim, TOPIC);

    link.disturb(sim, LinkFault::Reject);
    primary.write(sim, TOPIC, "stranded");
    link.run(sim, Command::Force { gap: 0 });
    standby.write(sim, TOPIC, user);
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
    lose_power_during(sim, link, Command::Resync(&[], Choice::Undecided), 150);
    link.await_copy(sim, TOPIC);
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn two_ways_back_in_a_row_lose_no_record_and_bring_back_no_revoked_right() {
    each_seed(3, |seed| {
        run(seed, |sim| {
            let a = &Site::start(sim, 0, if seed % 3 == 2 { 3 } else { 1 }, PROPERTIES);
            let b = &Site::start(sim, 1, 1, PROPERTIES);
            let link = Link { source: a, target: b };
            grant(sim, a, "app");
            link.follow(sim, "common", WITH_ACLS);

            for user in ["bob", "eve"] {
                fail_over_and_back(sim, link, user);
            }

            for site in [a, b] {
                assert_eq!(site.words(sim, TOPIC), "common bob back eve back");
                await_rights(sim, site, &["app"]);
            }
        });
    });
}
