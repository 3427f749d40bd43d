//! The ALLOWs that this cluster has and the source lacks. A mirror keeps local ACLs, so a right that was revoked at the source
//! while this cluster was away would return with a failback.

use milena_client::admin::{Acl, AclFilter, AclPermission, AclResourceType};
use milena_client::{Admin, Error};
use milena_ordered::SortIndirect;
use milena_protocol::ErrorCode;

use super::MirrorError;
use crate::abbreviate;
use crate::acls::label;

/// What the operator wants for them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Choice {
    /// They are an obstacle.
    #[default]
    Undecided,
    /// They stay.
    Keep,
    /// They are deleted.
    Drop,
}

/// The result of a comparison.
#[derive(Debug, Clone, Default)]
pub struct LocalAllows {
    /// Sorted, and without those on the cluster, which each cluster has for its own brokers and operators.
    pub acls: Vec<Acl>,
    /// Whether a cluster denies the listing, so that there may be some.
    pub is_unknown: bool,
}

impl LocalAllows {
    /// Empty unless both clusters have an authorizer.
    pub async fn read(target: &Admin, source: &Admin) -> Result<Self, MirrorError> {
        let compared = async {
            let mut acls = allows(target).await?;
            if !acls.is_empty() {
                let at_source = allows(source).await.map_err(MirrorError::Source)?;
                acls.retain(|acl| at_source.binary_search(acl).is_err());
            }
            Ok(Self { acls, is_unknown: false })
        };

        compared.await.or_else(|error| match &error {
            MirrorError::Target(cause) | MirrorError::Source(cause) => match cause.code() {
                Some(ErrorCode::SECURITY_DISABLED) => Ok(Self::default()),
                Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => Ok(Self { acls: Vec::new(), is_unknown: true }),
                _ if matches!(cause, Error::UnsupportedVersion { .. }) => Ok(Self::default()),
                _ => Err(error),
            },
            _ => Err(error),
        })
    }

    pub(super) fn obstacle(&self, choice: Choice) -> Option<String> {
        (choice == Choice::Undecided && !self.acls.is_empty()).then(|| {
            let acls = abbreviate(self.acls.iter().map(label));
            format!(
                "only this cluster allows {acls}, which the source may have revoked; add --keep-acls or --drop-acls"
            )
        })
    }

    /// Deletes them, if that is the choice.
    pub(super) async fn apply(&self, target: &Admin, choice: Choice) -> Result<(), Error> {
        if choice != Choice::Drop || self.acls.is_empty() {
            return Ok(());
        }
        let outcomes = target.delete_acls(self.acls.iter().cloned().map(AclFilter::from).collect()).await?;
        outcomes.into_iter().try_for_each(|(_, outcome)| outcome.map(drop))
    }
}

async fn allows(admin: &Admin) -> Result<Vec<Acl>, Error> {
    let mut acls = admin.describe_acls(&AclFilter { permission: AclPermission::ALLOW, ..Default::default() }).await?;
    acls.retain(|acl| acl.resource_type != AclResourceType::CLUSTER);
    acls.sort_indirect();
    Ok(acls)
}
