//! Delegation tokens (KIP-48). Principals are written as `User:alice`.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_protocol::messages::create_delegation_token_request::CreatableRenewers;
use milena_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use milena_protocol::messages::{
    CreateDelegationTokenRequest, DescribeDelegationTokenRequest, ExpireDelegationTokenRequest,
    RenewDelegationTokenRequest,
};
use milena_security::sasl::token_password;

use super::Admin;
use crate::call::Target;
use crate::error::{Error, check};

/// The first version in which a token's owner can differ from its requester.
const OWNER_VERSION: i16 = 3;

/// A delegation token. Times are in milliseconds since 1970. `Debug` omits the secret.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DelegationToken {
    /// The user name for SCRAM.
    pub id: String,
    /// The secret.
    pub hmac: Vec<u8>,
    /// The principal that the token logs in as.
    pub owner: String,
    /// The principal that has created it.
    pub requester: String,
    /// The principals that may renew and expire it, besides the owner.
    pub renewers: Vec<String>,
    /// When it was created.
    pub issued_ms: i64,
    /// When it expires unless it is renewed.
    pub expires_ms: i64,
    /// When it expires at the latest.
    pub max_ms: i64,
}

impl fmt::Debug for DelegationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelegationToken").field("id", &self.id).field("owner", &self.owner).finish_non_exhaustive()
    }
}

impl DelegationToken {
    /// The password for a SCRAM login with the JAAS option `tokenauth=true`.
    pub fn password(&self) -> String {
        token_password(&self.hmac)
    }
}

impl Admin {
    /// Creates a token. The default owner is this client's principal, and the default lifetime the cluster's maximum.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_REQUEST_NOT_ALLOWED for an anonymous client or one with a token, DELEGATION_TOKEN_AUTH_DISABLED
    /// if the cluster has no secret key, and DELEGATION_TOKEN_AUTHORIZATION_FAILED without CreateTokens on another owner.
    pub async fn create_delegation_token(
        &self,
        owner: Option<&str>,
        renewers: &[&str],
        max_lifetime: Option<Duration>,
    ) -> Result<DelegationToken, Error> {
        let (owner_principal_type, owner_principal_name) = owner.map(split).transpose()?.unwrap_or_default();
        let renewer = |(principal_type, principal_name)| CreatableRenewers { principal_type, principal_name };
        let request = CreateDelegationTokenRequest {
            owner_principal_type: Some(owner_principal_type),
            owner_principal_name: Some(owner_principal_name),
            renewers: renewers.iter().map(|it| split(it).map(renewer)).collect::<Result<_, _>>()?,
            max_lifetime_ms: millis(max_lifetime),
        };
        let oldest = if owner.is_some() { OWNER_VERSION } else { 1 };
        let read = self.client.call(Target::Controller, &request).versions(oldest..).read(|it| {
            check(it.error_code, None)?;
            let owner = format!("{}:{}", it.principal_type, it.principal_name);
            Ok(DelegationToken {
                id: it.token_id.into_owned(),
                hmac: it.hmac.into_owned(),
                requester: requester(&it.token_requester_principal_type, &it.token_requester_principal_name, &owner),
                owner,
                renewers: renewers.iter().copied().map(str::to_owned).collect(),
                issued_ms: it.issue_timestamp_ms,
                expires_ms: it.expiry_timestamp_ms,
                max_ms: it.max_timestamp_ms,
            })
        });
        read.await
    }

    /// Lets a token expire after `period`, whose default and limit is the cluster's. Returns the new expiry time.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_NOT_FOUND, DELEGATION_TOKEN_EXPIRED, or DELEGATION_TOKEN_OWNER_MISMATCH for a client that is
    /// neither its owner nor a renewer.
    pub async fn renew_delegation_token(&self, hmac: &[u8], period: Option<Duration>) -> Result<i64, Error> {
        let request = RenewDelegationTokenRequest { hmac: hmac.into(), renew_period_ms: millis(period) };
        let call = self.client.call(Target::Controller, &request);
        call.read(|it| check(it.error_code, None).map(|()| it.expiry_timestamp_ms)).await
    }

    /// Lets a token expire after `period`, or without one removes it. Returns the new expiry time.
    ///
    /// # Errors
    /// As [`renew_delegation_token`](Self::renew_delegation_token).
    pub async fn expire_delegation_token(&self, hmac: &[u8], period: Option<Duration>) -> Result<i64, Error> {
        let request = ExpireDelegationTokenRequest { hmac: hmac.into(), expiry_time_period_ms: millis(period) };
        let call = self.client.call(Target::Controller, &request);
        call.read(|it| check(it.error_code, None).map(|()| it.expiry_timestamp_ms)).await
    }

    /// Lists the tokens that this client may see: all, or those with one of `principals` as owner, requester or renewer.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_REQUEST_NOT_ALLOWED or DELEGATION_TOKEN_AUTH_DISABLED.
    pub async fn describe_delegation_tokens(&self, principals: Option<&[&str]>) -> Result<Vec<DelegationToken>, Error> {
        let owner = |(principal_type, principal_name)| DescribeDelegationTokenOwner { principal_type, principal_name };
        let owners = principals.map(|all| all.iter().map(|it| split(it).map(owner)).collect::<Result<_, _>>());
        let request = DescribeDelegationTokenRequest { owners: owners.transpose()? };
        let read = self.client.call(Target::Any, &request).read(|response| {
            check(response.error_code, None)?;
            let tokens = response.tokens.into_iter().map(|it| {
                let owner = format!("{}:{}", it.principal_type, it.principal_name);
                DelegationToken {
                    id: it.token_id.into_owned(),
                    hmac: it.hmac.into_owned(),
                    requester: requester(
                        &it.token_requester_principal_type,
                        &it.token_requester_principal_name,
                        &owner,
                    ),
                    owner,
                    renewers: it
                        .renewers
                        .iter()
                        .map(|it| format!("{}:{}", it.principal_type, it.principal_name))
                        .collect(),
                    issued_ms: it.issue_timestamp,
                    expires_ms: it.expiry_timestamp,
                    max_ms: it.max_timestamp,
                }
            });
            Ok(tokens.collect())
        });
        read.await
    }
}

fn split(principal: &str) -> Result<(Cow<'_, str>, Cow<'_, str>), ErrorCode> {
    principal.split_once(':').map(|(kind, name)| (kind.into(), name.into())).ok_or(ErrorCode::INVALID_PRINCIPAL_TYPE)
}

/// Responses before [`OWNER_VERSION`] have no requester.
fn requester(kind: &str, name: &str, owner: &str) -> String {
    if name.is_empty() { owner.to_owned() } else { format!("{kind}:{name}") }
}

fn millis(period: Option<Duration>) -> i64 {
    period.map_or(-1, |period| period.as_millis().try_into().unwrap_or(i64::MAX))
}
