//! A state file on the target of a mirror.

use super::*;
use crate::mirroring::TARGET_ID;

#[test]
fn prune_spares_copies_and_the_configs_that_their_mirror_sets() {
    let source = with_authorizer().start().unwrap();
    let target = with_authorizer().cluster_id(TARGET_ID).start().unwrap();
    run(&source, "topic create listed unlisted promoted");
    run(&source, "acl add User:bob read --group g");
    run(&target, "topic create own");
    run(&target, &format!("mirror create m --from {} --set segment.ms=1h --acls --execute", source.addr()));
    run(&target, "mirror promote m --topic promoted --force --execute");
    run(&target, "config set topic listed flush.ms=5");
    await_output(&target, "acl list", 0, "User:bob");

    let file = "topics: {listed: {}}";
    let report = apply_json(&target, file, "--prune --execute", 0);
    let changes = report["changes"].as_array().unwrap();
    assert_eq!(Vec::from_iter(changes.iter().map(|it| &it["name"])), ["listed", "own", "promoted"]);
    assert_eq!(changes[0]["fields"], json!([{"name": "flush.ms", "old": "5", "new": null}]));
    assert_eq!(report["spared"], json!(["topic unlisted"]));
    apply(&target, file, "--prune --check --no-default-spares", 0);

    let refusal = apply(&target, "topics: {listed: {configs: {retention.ms: 90d}}}", "", 1);
    assert_contains(&refusal, "milena mirror alter m --set");
    assert_contains(&apply(&target, "acls: []", "--prune", 0), "mirror m copies ACLs");

    // Without Describe on the cluster, the mirror's settings are unknown.
    run(&target, "acl add User:bob all --cluster");
    apply(&target, file, "--prune --check", 0);
}
