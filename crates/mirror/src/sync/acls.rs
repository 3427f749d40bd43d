//! Copies the source's ACLs. The controller works out the difference.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::{Error, check};
use milena_config::Overrides;
use milena_config::mirror::Mirror;
use milena_metadata::Acls;
use milena_protocol::messages::describe_log_dirs_request::{DescribeLogDirsRequest, MirrorQuery};
use milena_protocol::messages::incremental_alter_configs_request::{CopiedAcl, MirrorChange};
use milena_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};

use super::emptied;
use super::local::Target;
use super::local_allows::{self, ALLOW, CLUSTER};
use super::notices::{Kind, Notices};
use super::source::Source;

/// The code that matches every resource type, pattern type, operation or permission.
const ANY: i8 = 1;
/// The controller's limit on a mirror's ACLs.
const MAX_ACLS: usize = 200_000;
/// Limit on the ALLOWs that one request adds.
const ALLOWS_PER_STEP: usize = 20_000;
/// The first version of DescribeLogDirs with tagged fields.
const FIRST_REPORT_VERSION: i16 = 2;

#[derive(Default)]
pub(super) struct Copier {
    /// The last accepted list, with the local ACLs after it. A copy that is deleted here returns.
    sent: Option<(Vec<CopiedAcl<'static>>, Acls)>,
}

impl Copier {
    pub(super) fn count(&self) -> usize {
        self.sent.as_ref().map_or(0, |(acls, _)| acls.len())
    }

    pub(super) async fn copy(&mut self, mirror: &Mirror, source: &Source<'_>, target: &Target<'_>, notices: &Notices) {
        notices.clear(&[Kind::AclsFailed]);
        if !mirror.copies_acls || mirror.is_promoted {
            notices.clear(&[Kind::AclLocal]);
            self.sent = None;
            return;
        }
        if mirror.is_source_emptied {
            return;
        }
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        let acls = match source.call(source.any(), &request).read(|response| copied(&response)).await {
            Ok(acls) => acls,
            Err(error) => {
                let needs = "it needs an authorizer, and the login Describe on the cluster";
                return notices.add(Kind::AclsFailed, "", format_args!("the source lists no ACLs ({needs}): {error}"));
            }
        };
        let host = &target.context.host;
        let current = (acls, host.metadata.image().acls().clone());
        if self.sent.as_ref() != Some(&current) {
            match mirror_settings(source).await {
                Ok(settings) if copies_acls_of(&settings, &host.metadata.node.cluster_id) => {
                    return notices.add(
                        Kind::AclsFailed,
                        "",
                        "the source copies this cluster's ACLs too; turn that off in one of the mirrors",
                    );
                }
                Ok(_) => {}
                Err(error) => {
                    return notices.add(
                        Kind::AclsFailed,
                        "",
                        format_args!("the source's mirrors are unknown: {error}"),
                    );
                }
            }
            match emptied::check(source, target).await {
                Ok((_, false)) => {}
                Ok((_, true)) => return,
                Err(error) => return notices.add(Kind::AclsFailed, "", error),
            }
            for acls in steps(&current.0, &current.1) {
                let change = MirrorChange { name: mirror.name.clone().into(), acls: Some(acls), ..Default::default() };
                if let Err(error) = host.change(change).await {
                    return notices.add(Kind::AclsFailed, "", format_args!("this cluster rejects the ACLs: {error}"));
                }
            }
            local_allows::note(&current.0, host.metadata.image().acls(), notices);
            self.sent = Some((current.0, host.metadata.image().acls().clone()));
        }
    }
}

/// The lists that take this cluster from its `local` ACLs to the source's. The controller applies a list in one step of
/// the quorum's thread, so each adds a limited number of ALLOWs. The first has all DENYs, so none allows too much.
fn steps(source: &[CopiedAcl<'static>], local: &Acls) -> impl Iterator<Item = Vec<CopiedAcl<'static>>> + use<> {
    let existing = local
        .iter()
        .map(|(_, it)| {
            (
                it.resource_type,
                &*it.resource_name,
                it.pattern_type,
                &*it.principal,
                &*it.host,
                it.operation,
                it.permission_type,
            )
        })
        .collect::<BTreeSet<_>>();
    let is_new_allow = |it: &CopiedAcl<'_>| {
        let acl = (
            it.resource_type,
            &*it.resource_name,
            it.pattern_type,
            &*it.principal,
            &*it.host,
            it.operation,
            it.permission_type,
        );
        it.permission_type == ALLOW && !existing.contains(&acl)
    };
    let (new, mut all): (Vec<_>, Vec<_>) = source.iter().cloned().partition(is_new_allow);

    // A list that the controller rejects must not be copied in part.
    let step = if source.len() > MAX_ACLS { new.len().max(1) } else { ALLOWS_PER_STEP };
    let count = new.len().div_ceil(step).max(1);
    let mut new = new.into_iter();
    (0..count).map(move |_| {
        all.extend(new.by_ref().take(step));
        all.clone()
    })
}

/// The keys of the source's own mirrors. Only Milena has any.
async fn mirror_settings(source: &Source<'_>) -> Result<Overrides, Error> {
    let query = MirrorQuery { include_metadata: true, ..Default::default() };
    let request = DescribeLogDirsRequest { topics: Some(Vec::new()), mirrors: Some(query), ..Default::default() };
    let read = source.call(source.any(), &request).versions(FIRST_REPORT_VERSION..).read(|response| {
        let settings = response.mirrors.iter().flat_map(|report| &report.settings);
        Ok(settings.map(|it| (it.name.to_string(), it.value.to_string())).collect::<BTreeMap<_, _>>())
    });
    match read.await {
        Err(Error::UnsupportedVersion { .. }) => Ok(Overrides::new()),
        settings => settings,
    }
}

/// With copies in both directions, a revoked ACL would return.
fn copies_acls_of(settings: &Overrides, cluster_id: &str) -> bool {
    Mirror::all(settings).values().any(|it| it.cluster_id == cluster_id && it.copies_acls && !it.is_promoted)
}

fn copied(response: &DescribeAclsResponse<'_>) -> Result<Vec<CopiedAcl<'static>>, Error> {
    check(response.error_code, response.error_message.as_deref())?;
    let acls = response.resources.iter().filter(|it| it.resource_type != CLUSTER).flat_map(|resource| {
        resource.acls.iter().map(|acl| CopiedAcl {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.to_string().into(),
            pattern_type: resource.pattern_type,
            principal: acl.principal.to_string().into(),
            host: acl.host.to_string().into(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        })
    });
    Ok(acls.collect())
}

#[cfg(test)]
mod tests {
    use milena_protocol::ErrorCode;
    use milena_protocol::messages::describe_acls_response::DescribeAclsResource;

    use super::*;

    #[test]
    fn only_an_unpromoted_mirror_of_these_acls_is_a_loop() {
        let cases = [
            (["here", "true", "false"], true),
            (["other", "true", "false"], false),
            (["here", "false", "false"], false),
            (["here", "true", "true"], false),
        ];
        for (values, expected) in cases {
            let keys = ["source.cluster.id", "acls", "promoted"].map(|key| Mirror::key("m", key));
            let settings = keys.into_iter().zip(values.map(String::from)).collect();
            assert_eq!(copies_acls_of(&settings, "here"), expected, "{values:?}");
        }
    }

    #[test]
    fn many_new_allows_are_added_in_steps_and_the_first_has_every_deny() {
        let shapes = |allows: usize| {
            let mut source = vec![CopiedAcl { permission_type: ALLOW, ..Default::default() }; allows];
            source.push(CopiedAcl { permission_type: 2, ..Default::default() });
            Vec::from_iter(steps(&source, &Acls::default()).map(|acls| (acls.len(), acls[0].permission_type)))
        };
        assert_eq!(shapes(0), [(1, 2)]);
        assert_eq!(shapes(2 * ALLOWS_PER_STEP + 5), [(20_001, 2), (40_001, 2), (40_006, 2)]);
        assert_eq!(shapes(MAX_ACLS), [(MAX_ACLS + 1, 2)]);
    }

    #[test]
    fn cluster_acls_are_left_out_and_an_error_is_no_empty_list() {
        let resource = |resource_type| DescribeAclsResource {
            resource_type,
            acls: vec![Default::default()],
            ..Default::default()
        };
        let mut response = DescribeAclsResponse { resources: [2, 4, 3].map(resource).into(), ..Default::default() };
        assert_eq!(copied(&response).unwrap().iter().map(|it| it.resource_type).collect::<Vec<_>>(), [2, 3]);
        response.error_code = ErrorCode::SECURITY_DISABLED.0;
        assert!(copied(&response).is_err());
    }
}
