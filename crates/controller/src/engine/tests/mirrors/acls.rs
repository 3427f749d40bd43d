use milena_acl::Acl;
use milena_config::effect::STANDARD_AUTHORIZER;
use milena_protocol::messages::incremental_alter_configs_request::CopiedAcl;

use super::*;

fn secured() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.engine.static_config = config(&format!("authorizer.class.name={STANDARD_AUTHORIZER}\n"));
    cluster.fail_write();
    assert_eq!(cluster.change(creation("m", &[])).code, OK);
    assert_eq!(cluster.change(with_settings(&[("acls", "true")])).code, OK);
    cluster
}

fn allow(topic: &str) -> CopiedAcl<'_> {
    CopiedAcl {
        resource_type: 2,
        resource_name: topic.into(),
        pattern_type: Acl::LITERAL,
        principal: "User:u".into(),
        host: "*".into(),
        operation: Acl::ALL_OPERATIONS,
        permission_type: Acl::ALLOW,
    }
}

fn copy(cluster: &mut Cluster, mirror: &str, acls: &[CopiedAcl<'_>]) -> ErrorCode {
    cluster.change(MirrorChange { name: mirror.into(), acls: Some(acls.to_vec()), ..Default::default() }).code
}

fn create_locally(cluster: &mut Cluster, topic: &str) {
    let CopiedAcl { resource_type, resource_name, pattern_type, principal, host, operation, permission_type } =
        allow(topic);
    let creations = vec![create_acls_request::AclCreation {
        resource_type,
        resource_name,
        resource_pattern_type: pattern_type,
        principal,
        host,
        operation,
        permission_type,
    }];
    let response: CreateAclsResponse<'_> = cluster.call(&CreateAclsRequest { creations });
    assert_eq!(response.results[0].error_code, 0);
}

fn names(cluster: &Cluster) -> Vec<&str> {
    let mut names = Vec::from_iter(cluster.committed.image.acls().iter().map(|(_, acl)| &*acl.resource_name));
    names.sort_unstable();
    names
}

#[test]
fn a_source_revokes_only_the_acls_of_its_own_mirror() {
    let mut cluster = secured();
    assert_eq!(cluster.change(creation("n", &[("acls", "true")])).code, OK);
    assert_eq!(copy(&mut cluster, "n", &[allow("other")]), OK);
    create_locally(&mut cluster, "earlier");
    let all = ["earlier", "later", "other", "revoked", "revoked"].map(allow);
    assert_eq!(copy(&mut cluster, "m", &all), OK);
    create_locally(&mut cluster, "later");
    assert_eq!(names(&cluster), ["earlier", "later", "other", "revoked"]);
    assert_eq!(copy(&mut cluster, "m", &all), OK);
    assert!(cluster.written.is_empty());
    assert_eq!(copy(&mut cluster, "m", &[allow("new")]), OK);
    assert_eq!(names(&cluster), ["earlier", "later", "new", "other"]);
}

#[test]
fn cluster_acls_and_invalid_allows_are_left_out_but_no_deny() {
    let mut cluster = secured();
    let on_cluster = CopiedAcl { resource_type: 4, ..allow("kafka-cluster") };
    let invalid = CopiedAcl { principal: "u".into(), ..allow("b") };
    assert_eq!(copy(&mut cluster, "m", &[allow("a"), on_cluster, invalid.clone()]), OK);
    assert_eq!(names(&cluster), ["a"]);
    let deny = CopiedAcl { permission_type: Acl::DENY, ..invalid };
    assert_eq!(copy(&mut cluster, "m", &[deny]), ErrorCode::INVALID_REQUEST);
}

#[test]
fn copied_acls_stay_when_the_copying_ends() {
    for end in [with_settings(&[("acls", "false")]), with_settings(&[("promoted", "true")]), deletion()] {
        let mut cluster = secured();
        assert_eq!(copy(&mut cluster, "m", &[allow("a")]), OK);
        assert_eq!(cluster.change(end).code, OK);
        assert_ne!(copy(&mut cluster, "m", &[]), OK);
        assert_eq!(names(&cluster), ["a"]);
    }
}
