//! The ALLOWs that this cluster has and the source lacks. A mirror keeps local ACLs, so a right that was revoked at the source
//! while this cluster was away would return with a failback.

use std::collections::BTreeSet;

use milena_client::admin::{Acl, AclFilter, AclPermission, AclResourceType};
use milena_client::{Admin, Error};
use milena_config::mirror::Mirror;
use milena_protocol::ErrorCode;

use super::MirrorError;
use crate::acls::label;
use crate::{abbreviate, enumerate};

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
    /// Whether some may be the mirror's copies, which it removes whatever the choice is.
    pub may_be_copies: bool,
    /// The other differences that may let a right return. No choice changes them.
    pub warnings: Vec<String>,
}

impl LocalAllows {
    /// The result has ACLs only if both clusters have an authorizer.
    pub async fn read(target: &Admin, source: &Admin, mirror: &Mirror) -> Result<Self, MirrorError> {
        let compared = async {
            let here = acls(target).await?;
            let at_source = acls(source).await.map_err(MirrorError::Source)?;
            Ok(Self::compare(&here, &at_source, mirror))
        };

        let mut allows = compared.await.or_else(|error| match &error {
            MirrorError::Target(cause) | MirrorError::Source(cause) => match cause.code() {
                Some(ErrorCode::SECURITY_DISABLED) => Ok(Self::default()),
                Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => Ok(Self::unknown()),
                _ if matches!(cause, Error::UnsupportedVersion { .. }) => Ok(Self::default()),
                _ => Err(error),
            },
            _ => Err(error),
        })?;
        allows.warnings.extend(warning_of_users(target, source).await);
        Ok(allows)
    }

    /// For clusters that cannot be compared.
    pub fn unknown() -> Self {
        Self { is_unknown: true, ..Self::default() }
    }

    fn compare(here: &BTreeSet<Acl>, at_source: &BTreeSet<Acl>, mirror: &Mirror) -> Self {
        let copies_acls = mirror.copies_acls;
        let is_on_cluster = |acl: &Acl| acl.resource_type == AclResourceType::CLUSTER;
        let allows = here.difference(at_source).filter(|acl| acl.permission == AclPermission::ALLOW);
        let (on_cluster, acls): (Vec<_>, Vec<_>) = allows.cloned().partition(is_on_cluster);
        let denials = at_source.difference(here).filter(|acl| acl.permission == AclPermission::DENY);
        let denials = Vec::from_iter(denials.filter(|acl| !copies_acls || is_on_cluster(acl)).cloned());

        // A promoted mirror has left the ACLs to this cluster's operator, and copies them again after a rejoin.
        let returning = at_source.difference(here).filter(|acl| acl.permission == AclPermission::ALLOW);
        let returning = returning.filter(|acl| copies_acls && mirror.is_promoted && !is_on_cluster(acl));

        let mut warnings = Vec::new();
        for (text, acls) in [
            ("these rights on the cluster stay here, although the source lacks or has revoked them", on_cluster),
            ("these DENYs of the source do not apply here", denials),
            ("a rejoin copies these ALLOWs, which this cluster lacks or has revoked", returning.cloned().collect()),
        ] {
            if !acls.is_empty() {
                warnings.push(format!("{text}: {}", enumerate(acls.iter().map(label))));
            }
        }
        Self { acls, is_unknown: false, may_be_copies: copies_acls, warnings }
    }

    pub(super) fn obstacle(&self, choice: Choice) -> Option<String> {
        if self.is_unknown && choice != Choice::Keep {
            return Some(
                "the ACLs cannot be compared without Describe on both clusters; grant it, or add --keep-acls".into(),
            );
        }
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

async fn acls(admin: &Admin) -> Result<BTreeSet<Acl>, Error> {
    Ok(admin.describe_acls(&AclFilter::default()).await?.into_iter().collect())
}

/// Listing them needs the same right as listing the ACLs, so a denial is not reported again.
async fn warning_of_users(target: &Admin, source: &Admin) -> Option<String> {
    let users = async |admin: &Admin| {
        Some(
            admin
                .list_scram_credentials()
                .await
                .ok()?
                .into_iter()
                .map(|credential| credential.user)
                .collect::<BTreeSet<_>>(),
        )
    };
    let only_here = enumerate(&users(target).await? - &users(source).await?);
    (!only_here.is_empty())
        .then(|| format!("these SCRAM users stay here, although the source lacks or has deleted them: {only_here}"))
}
