//! Creates, renews and expires delegation tokens (KIP-48, KIP-373). The listener has checked that the connection may use
//! these APIs.

use std::collections::BTreeSet;

use milena_io::Rng;
use milena_metadata::DelegationToken;
use milena_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RemoveDelegationTokenRecord, RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
};
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_security::sasl::TokenSecret;

use crate::guarded::{GuardedRecords, GuardedView, KnownToken};
use crate::request::principal_text;
use crate::view::{Records, View};

/// Limit on all principals of a token together, which is that of one string in a record.
const MAX_PRINCIPAL_BYTES: usize = i16::MAX as usize;
/// Limit on the removals of one step, so that requests are served in between.
const MAX_REMOVALS: usize = 1000;

/// The tokens, as one principal's request finds them.
pub(crate) struct Tokens<'a> {
    pub(crate) view: GuardedView<'a>,
    pub(crate) now_ms: i64,
}

impl<'a> Tokens<'a> {
    /// Handles a CreateDelegationToken request of `version`. The sender owns the token, unless it names another
    /// owner.
    pub(crate) fn create(
        &self,
        request: &'a CreateDelegationTokenRequest<'_>,
        version: i16,
        rng: &mut dyn Rng,
    ) -> (GuardedRecords, CreateDelegationTokenResponse<'a>) {
        let sender = self.view.principal();
        let name = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
        let owner = request.owner_principal_type.as_deref().zip(name).unwrap_or(sender);
        let mut response = DelegationToken::empty_response(version, owner, sender);

        let max_timestamp = self.after(request.max_lifetime_ms, self.view.config.delegation_token_max_lifetime_ms());
        let expiration_timestamp = self.after(0, self.view.config.delegation_token_expiry_time_ms()).min(max_timestamp);
        let token = DelegationToken {
            owner: principal_text(owner),
            requester: principal_text(sender),
            renewers: request
                .renewers
                .iter()
                .map(|it| principal_text((&it.principal_type, &it.principal_name)))
                .collect(),
            issue_timestamp: self.now_ms,
            max_timestamp,
            expiration_timestamp,
        };

        let mut records = GuardedRecords::default();
        match self.issue(token, &mut records, rng) {
            Ok((id, secret)) => {
                response.issue_timestamp_ms = self.now_ms;
                response.max_timestamp_ms = max_timestamp;
                response.expiry_timestamp_ms = expiration_timestamp;
                response.hmac = secret.hmac(&id).into();
                response.token_id = id.into();
            }
            Err(code) => response.error_code = code.0,
        }
        (records, response)
    }

    /// Checks a new token and adds its records. Returns its id, and the secret that signs it.
    fn issue(
        &self,
        token: DelegationToken,
        records: &mut GuardedRecords,
        rng: &mut dyn Rng,
    ) -> Result<(String, TokenSecret), ErrorCode> {
        let principal_bytes: usize = token.principals().map(str::len).sum();
        let token = self.view.creatable_token(token)?;
        if principal_bytes > MAX_PRINCIPAL_BYTES {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let secret = self.secret()?;

        for expired in self.view.displaced_tokens(&token, self.now_ms)? {
            records.remove_token(expired);
        }
        Ok((records.create_token(token, rng), secret))
    }

    /// Handles a RenewDelegationToken request.
    pub(crate) fn renew(
        &self,
        request: &RenewDelegationTokenRequest<'_>,
    ) -> Result<(GuardedRecords, RenewDelegationTokenResponse), ErrorCode> {
        let token = self.view.token(&self.secret()?, &request.hmac)?;
        self.check_unexpired(token)?;

        let mut records = GuardedRecords::default();
        let at_ms = self.after(request.renew_period_ms, self.view.config.delegation_token_expiry_time_ms());
        let expiry_timestamp_ms = records.set_token_expiry(self.view.renewable(token)?, at_ms);
        Ok((records, RenewDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() }))
    }

    /// Handles an ExpireDelegationToken request. A negative period removes the token at once.
    pub(crate) fn expire(
        &self,
        request: &ExpireDelegationTokenRequest<'_>,
    ) -> Result<(GuardedRecords, ExpireDelegationTokenResponse), ErrorCode> {
        let token = self.view.token(&self.secret()?, &request.hmac)?;
        let renewable = self.view.renewable(token)?;

        let mut records = GuardedRecords::default();
        let expiry_timestamp_ms = if request.expiry_time_period_ms < 0 {
            records.remove_token(renewable);
            self.now_ms
        } else {
            self.check_unexpired(token)?;
            records.set_token_expiry(renewable, self.now_ms.saturating_add(request.expiry_time_period_ms))
        };
        Ok((records, ExpireDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() }))
    }

    fn secret(&self) -> Result<TokenSecret, ErrorCode> {
        let secret = TokenSecret::new(self.view.config.delegation_token_secret_key());
        let secret = secret.ok_or(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED)?;
        if !self.view.features().metadata_version().supports_delegation_tokens() {
            return Err(ErrorCode::UNSUPPORTED_VERSION);
        }
        Ok(secret)
    }

    /// The time after a period. `limit_ms` caps it, and replaces one that is not positive.
    fn after(&self, period_ms: i64, limit_ms: i64) -> i64 {
        self.now_ms.saturating_add(if period_ms > 0 { period_ms.min(limit_ms) } else { limit_ms })
    }

    fn check_unexpired(&self, token: KnownToken<'_>) -> Result<(), ErrorCode> {
        if token.expires_at() < self.now_ms { Err(ErrorCode::DELEGATION_TOKEN_EXPIRED) } else { Ok(()) }
    }
}

/// The records that remove some or all of the expired tokens.
pub(crate) fn remove_expired(view: View<'_>, now_ms: i64) -> Records {
    let expired = view.image.delegation_tokens().iter().filter(|(_, token)| token.expires_at() < now_ms);
    expired.take(MAX_REMOVALS).map(|(id, _)| removal(id)).collect()
}

/// The records that remove the tokens of deleted users. That includes those that they have requested for other owners,
/// because they know the secrets.
pub(crate) fn remove_held_by(view: View<'_>, users: &[&str]) -> Records {
    if users.is_empty() {
        return Records::new();
    }

    let principals = BTreeSet::from_iter(users.iter().map(|user| principal_text(("User", user))));
    let tokens = view.work.scan(view.image.delegation_tokens().iter());
    let held = tokens.filter(|(_, token)| principals.contains(&token.owner) || principals.contains(&token.requester));
    held.map(|(id, _)| removal(id)).collect()
}

fn removal(id: &str) -> MetadataRecord<'static> {
    RemoveDelegationTokenRecord { token_id: id.to_owned().into() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestNode, config};

    fn at(node: &TestNode, now_ms: i64) -> Tokens<'_> {
        Tokens { view: node.guarded(), now_ms }
    }

    #[test]
    fn a_user_has_a_limited_number_of_tokens_and_a_new_one_replaces_an_expired_one() {
        let settings = "delegation.token.secret.key=k\nmilena.delegation.token.max.per.user=2";
        let mut node = TestNode { config: config(settings), ..TestNode::new() };
        let mut rng = milena_io::SimRng::new(1);
        let mut create = |now_ms, owner: &str| {
            let request = CreateDelegationTokenRequest {
                max_lifetime_ms: 100,
                owner_principal_type: Some("User".into()),
                owner_principal_name: Some(owner.into()),
                ..Default::default()
            };
            let (records, response) = at(&node, now_ms).create(&request, 3, &mut rng);
            let code = ErrorCode(response.error_code);
            if !records.is_empty() {
                node.commit(&records);
            }
            (code, node.view().image.delegation_tokens().iter().count())
        };
        assert_eq!([create(0, ""), create(50, "bob")], [(ErrorCode::NONE, 1), (ErrorCode::NONE, 2)]);
        assert_eq!([create(100, ""), create(100, "carol")], [(ErrorCode::POLICY_VIOLATION, 2); 2]);
        assert_eq!([create(101, ""), create(101, "")], [(ErrorCode::NONE, 2), (ErrorCode::POLICY_VIOLATION, 2)]);
    }

    #[test]
    fn a_token_lives_within_the_limits_and_is_then_removed() {
        let settings =
            "delegation.token.secret.key=k\ndelegation.token.expiry.time.ms=100\ndelegation.token.max.lifetime.ms=700";
        let (mut node, mut rng) = (TestNode { config: config(settings), ..TestNode::new() }, milena_io::SimRng::new(1));
        let mut create = |max_lifetime_ms, owner: &str| {
            let request = CreateDelegationTokenRequest {
                max_lifetime_ms,
                owner_principal_name: Some(owner.into()),
                ..Default::default()
            };
            let (records, it) = at(&node, 0).create(&request, 3, &mut rng);
            ((it.expiry_timestamp_ms, it.max_timestamp_ms), records, it.hmac.into_owned())
        };
        assert_eq!([0, 50, i64::MAX].map(|ms| create(ms, "").0), [(100, 700), (50, 50), (100, 700)]);
        assert!(create(0, &"x".repeat(MAX_PRINCIPAL_BYTES)).1.is_empty());
        let (_, records, hmac) = create(-1, "");
        node.commit(&records);
        let renew = |now, renew_period_ms| {
            let request = RenewDelegationTokenRequest { hmac: hmac.clone().into(), renew_period_ms };
            at(&node, now).renew(&request).map(|(_, it)| it.expiry_timestamp_ms)
        };
        let expire = |now, expiry_time_period_ms| {
            let request = ExpireDelegationTokenRequest { hmac: hmac.clone().into(), expiry_time_period_ms };
            at(&node, now).expire(&request).map(|(_, it)| it.expiry_timestamp_ms)
        };
        assert_eq!([renew(10, -1), renew(10, 5), renew(100, i64::MAX)], [110, 15, 200].map(Ok));
        assert_eq!([expire(10, 300), expire(10, i64::MAX), expire(101, -1)], [310, 700, 101].map(Ok));
        assert_eq!([renew(101, 1), expire(101, 1)], [Err(ErrorCode::DELEGATION_TOKEN_EXPIRED); 2]);
        assert_eq!([100, 101].map(|now| remove_expired(node.view(), now).len()), [0, 1]);
    }
}
