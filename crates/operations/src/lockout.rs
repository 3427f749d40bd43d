//! Finds the changes of users and ACLs that would lock the caller, or all administrators, out of a cluster.
//!
//! An administrator has Alter on the cluster, and so can restore any user and any ACL. The caller of such a change is one.
//! So if the caller's name is known, it is enough that the caller keeps its login and its permission. Otherwise, as with a
//! certificate or a token, another administrator must remain.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use milena_acl::{Acls, CLUSTER_NAME, Decision, Identity, Operation, ResourceType};
use milena_client::admin::{Acl, AclFilter, AclPermission, AclResourceType, ScramMechanism};
use milena_client::{Admin, Error};
use milena_protocol::ErrorCode;

use crate::abbreviate;
use crate::acls::for_authorizer;

/// Nodes do not reveal `super.users`. This is the one that `milena start --secure` and the chart create.
const SUPER_USER: &str = "admin";

/// A SCRAM credential: its user and its mechanism.
pub type Credential = (String, ScramMechanism);

/// The changes of users and ACLs that one command or form makes.
#[derive(Debug, Default)]
pub struct AccessChange {
    /// The credentials that get a password.
    pub set_credentials: Vec<Credential>,
    /// The credentials to delete. They need not exist.
    pub deleted_credentials: Vec<Credential>,
    /// The ACLs to create.
    pub created_acls: Vec<Acl>,
    /// The ACLs to delete. They need not exist.
    pub deleted_acls: Vec<Acl>,
}

/// The access that a change would end.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Lockout {
    /// It deletes the credential that this user has logged in with.
    #[error("this deletes your own login, {0}")]
    OwnLogin(String),
    /// ACLs give this user Alter on the cluster, and no longer would.
    #[error("this ends your own permission to change users and ACLs, unless User:{0} is in super.users")]
    OwnPermission(String),
    /// These principals are the last known administrators, or the last with a password.
    #[error("this removes the last administrator that the cluster's users and ACLs show: {}", abbreviate(.0))]
    LastAdministrator(BTreeSet<String>),
}

impl AccessChange {
    /// Reads the cluster's users and ACLs, if the change can affect an administrator.
    ///
    /// # Errors
    /// The cluster does not respond.
    pub async fn lockout(&self, admin: &Admin) -> Result<Option<Lockout>, Error> {
        let login = admin.client().password_login();
        if let Some((user, _)) = self.deleted_credentials.iter().find(|it| login == Some((it.0.as_str(), it.1.name())))
        {
            return Ok(Some(Lockout::OwnLogin(user.clone())));
        }

        let mut changed_acls = self.created_acls.iter().chain(&self.deleted_acls);
        if self.deleted_credentials.is_empty() && changed_acls.all(|acl| acl.resource_type != AclResourceType::CLUSTER)
        {
            return Ok(None);
        }

        let Some(before) = Access::read(admin).await? else { return Ok(None) };
        // A delegation token logs in with its id, which is not a user.
        let caller = login.filter(|(user, mechanism)| *mechanism == "PLAIN" || before.users().any(|it| it == *user));
        Ok(self.compare(&before, caller.map(|(user, _)| user)))
    }

    fn compare(&self, before: &Access, caller: Option<&str>) -> Option<Lockout> {
        let after = self.applied_to(before);
        if let Some(user) = caller {
            // A caller that no ACL allows is a super user, and stays one.
            let is_lost = may_alter(&before.index(), &principal(user)) && !may_alter(&after.index(), &principal(user));
            return is_lost.then(|| Lockout::OwnPermission(user.to_owned()));
        }

        // An administrator's other credential may be for a mechanism that no listener has.
        let mut remaining = after.administrators_with_password();
        for (user, _) in self.deleted_credentials.iter().filter(|it| before.credentials.contains(it)) {
            remaining.remove(&principal(user));
        }
        if !remaining.is_empty() {
            return None;
        }

        let mut lost = before.administrators_with_password();
        if after.administrators_by_acl().is_empty() {
            lost.extend(before.administrators_by_acl());
        }
        (!lost.is_empty()).then_some(Lockout::LastAdministrator(lost))
    }

    fn applied_to(&self, before: &Access) -> Access {
        let credentials = before.credentials.iter().filter(|it| !self.deleted_credentials.contains(it));
        let acls = before.acls.iter().filter(|it| !self.deleted_acls.contains(it));
        Access {
            credentials: credentials.chain(&self.set_credentials).cloned().collect(),
            acls: acls.chain(&self.created_acls).cloned().collect(),
        }
    }
}

/// A cluster's credentials, and the ACLs on the cluster itself.
struct Access {
    credentials: Vec<Credential>,
    acls: Vec<Acl>,
}

impl Access {
    /// `None` if the caller may not read them. The change itself then reports any missing permission.
    async fn read(admin: &Admin) -> Result<Option<Self>, Error> {
        // The ACLs are first, because Kafka 4.4 does not respond when it denies the request for all users.
        let filter = AclFilter { resource_type: AclResourceType::CLUSTER, ..AclFilter::default() };
        let acls = match admin.describe_acls(&filter).await {
            Err(error) if error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => return Ok(None),
            Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Vec::new(),
            acls => acls?,
        };

        let credentials = admin.list_scram_credentials().await?.into_iter().map(|it| (it.user, it.mechanism));
        Ok(Some(Self { credentials: credentials.collect(), acls }))
    }

    fn users(&self) -> impl Iterator<Item = &str> {
        self.credentials.iter().map(|(user, _)| user.as_str())
    }

    /// The ACLs for a client on the most favourable host, because a client does not know the address that nodes see.
    fn index(&self) -> Acls {
        let acls = self.acls.iter().filter(|acl| acl.permission == AclPermission::ALLOW || acl.host == "*");
        acls.map(|acl| milena_acl::Acl { host: "*".to_owned(), ..for_authorizer(acl) }).collect()
    }

    fn administrators_with_password(&self) -> BTreeSet<String> {
        let index = self.index();
        self.users().filter(|user| *user == SUPER_USER || may_alter(&index, &principal(user))).map(principal).collect()
    }

    fn administrators_by_acl(&self) -> BTreeSet<String> {
        let index = self.index();
        self.acls.iter().map(|acl| acl.principal.clone()).filter(|principal| may_alter(&index, principal)).collect()
    }
}

fn principal(user: &str) -> String {
    format!("User:{user}")
}

fn may_alter(index: &Acls, principal: &str) -> bool {
    let client = Identity { principal: principal.to_owned(), host: Ipv4Addr::LOCALHOST.into() };
    matches!(index.decide(&client, Operation::Alter, ResourceType::Cluster, CLUSTER_NAME), Decision::Allowed(_))
}

#[cfg(test)]
mod tests {
    use milena_client::admin::{AclOperation, AclPatternType};

    use super::*;

    /// A word is a user's credential, or with `+` or `-` an ACL that allows or denies it everything on the cluster.
    fn access(words: &str) -> Access {
        let acl = |word: &str| Acl {
            resource_type: AclResourceType::CLUSTER,
            resource_name: CLUSTER_NAME.to_owned(),
            pattern_type: AclPatternType::LITERAL,
            principal: principal(&word[1..]),
            host: "*".to_owned(),
            operation: AclOperation::ALL,
            permission: if word.starts_with('+') { AclPermission::ALLOW } else { AclPermission::DENY },
        };
        let (acls, users): (Vec<_>, Vec<_>) = words.split_whitespace().partition(|word| word.starts_with(['+', '-']));
        Access {
            credentials: users.into_iter().map(|user| (user.to_owned(), ScramMechanism::Sha512)).collect(),
            acls: acls.into_iter().map(acl).collect(),
        }
    }

    #[test]
    fn one_of_two_credentials_of_the_only_administrator_may_be_its_only_login() {
        let mut before = access("admin");
        before.credentials.push(("admin".to_owned(), ScramMechanism::Sha256));
        let change = AccessChange { deleted_credentials: access("admin").credentials, ..AccessChange::default() };
        assert!(change.compare(&before, None).is_some());
    }

    #[test]
    fn only_a_change_that_leaves_no_known_administrator_is_a_lockout() {
        for (before, caller, deleted, created, is_lockout) in [
            ("a +a +b", Some("a"), "+a", "", true),
            ("a +*", Some("a"), "+*", "+b", true),
            ("a +a", Some("a"), "", "-*", true),
            ("a +a +*", Some("a"), "+a", "", false),
            ("a b +a +b", Some("a"), "b +b", "", false),
            ("root b +b", Some("root"), "b +b", "-*", false),
            ("admin app", None, "admin", "", true),
            ("admin app", None, "app", "", false),
            ("admin a +a", None, "admin", "", false),
            ("admin +a", None, "+a", "", false),
            ("a b +a +b", None, "a b", "", true),
            ("a +a +deleted", None, "a", "", true),
            ("a +a", None, "a +a", "b +b", false),
            ("+CN=a", None, "+CN=a", "", true),
            ("+CN=a", None, "+CN=a", "+CN=b", false),
            ("app", None, "app", "", false),
        ] {
            let old = access(deleted);
            let new = access(created);
            let change = AccessChange {
                set_credentials: new.credentials,
                deleted_credentials: old.credentials,
                created_acls: new.acls,
                deleted_acls: old.acls,
            };
            assert_eq!(change.compare(&access(before), caller).is_some(), is_lockout, "{before}: {change:?}");
        }
    }
}
