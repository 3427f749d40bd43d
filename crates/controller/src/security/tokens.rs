//! Creates, renews and expires delegation tokens (KIP-48, KIP-373). The listener has checked that the connection may use
//! these APIs, and the right to create a token for another owner.

use milena_io::Rng;
use milena_metadata::DelegationToken;
use milena_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse, RemoveDelegationTokenRecord, RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
};
use milena_protocol::{ErrorCode, MetadataRecord, Uuid};
use milena_security::sasl::TokenSecret;

use crate::view::{Records, View};

const MAX_LIFETIME: &str = "delegation.token.max.lifetime.ms";
const RENEWAL_PERIOD: &str = "delegation.token.expiry.time.ms";
/// Limit on all principals of a token together. It is that of one string in a record.
const MAX_PRINCIPAL_BYTES: usize = i16::MAX as usize;
/// Limit on the removals of one step, so that requests are served in between.
const MAX_REMOVALS: usize = 1000;

/// The tokens, as one principal's request finds them.
pub(crate) struct Tokens<'a> {
    pub(crate) view: View<'a>,
    /// The sender's type and name.
    pub(crate) sender: (&'a str, &'a str),
    pub(crate) now_ms: i64,
}

impl<'a> Tokens<'a> {
    pub(crate) fn create(
        &self,
        request: &'a CreateDelegationTokenRequest<'_>,
        version: i16,
        rng: &mut dyn Rng,
    ) -> (Records, CreateDelegationTokenResponse<'a>) {
        let name = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
        let owner = request.owner_principal_type.as_deref().zip(name).unwrap_or(self.sender);
        let mut response = DelegationToken::empty_response(version, owner, self.sender);
        let max_timestamp = self.after(request.max_lifetime_ms, MAX_LIFETIME);
        let token = DelegationToken {
            owner: text(owner),
            requester: text(self.sender),
            renewers: request.renewers.iter().map(|it| text((&it.principal_type, &it.principal_name))).collect(),
            issue_timestamp: self.now_ms,
            max_timestamp,
            expiration_timestamp: self.after(0, RENEWAL_PERIOD).min(max_timestamp),
        };
        let is_too_large = token.principals().map(str::len).sum::<usize>() > MAX_PRINCIPAL_BYTES;
        let secret = match if is_too_large { Err(ErrorCode::POLICY_VIOLATION) } else { self.secret() } {
            Ok(secret) => secret,
            Err(code) => return (Records::new(), CreateDelegationTokenResponse { error_code: code.0, ..response }),
        };
        let id = Uuid::random(|bytes| rng.fill(bytes)).to_string();
        (response.issue_timestamp_ms, response.max_timestamp_ms) = (self.now_ms, max_timestamp);
        response.expiry_timestamp_ms = token.expiration_timestamp;
        (response.hmac, response.token_id) = (secret.hmac(&id).into(), id.clone().into());
        (vec![token.into_record(&id)], response)
    }

    pub(crate) fn renew(
        &self,
        request: &RenewDelegationTokenRequest<'_>,
    ) -> Result<(Records, RenewDelegationTokenResponse), ErrorCode> {
        let (id, token) = self.find(&request.hmac)?;
        let (record, expiry_timestamp_ms) =
            self.set_expiry(id, token, self.after(request.renew_period_ms, RENEWAL_PERIOD))?;
        self.check_renewer(token)?;
        Ok((vec![record], RenewDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() }))
    }

    pub(crate) fn expire(
        &self,
        request: &ExpireDelegationTokenRequest<'_>,
    ) -> Result<(Records, ExpireDelegationTokenResponse), ErrorCode> {
        let (id, token) = self.find(&request.hmac)?;
        self.check_renewer(token)?;
        let (record, expiry_timestamp_ms) = match request.expiry_time_period_ms {
            ..0 => (removal(id), self.now_ms),
            period => self.set_expiry(id, token, self.now_ms.saturating_add(period))?,
        };
        Ok((vec![record], ExpireDelegationTokenResponse { expiry_timestamp_ms, ..Default::default() }))
    }

    fn secret(&self) -> Result<TokenSecret, ErrorCode> {
        let secret = TokenSecret::new(self.view.config.str(TokenSecret::SETTING));
        let secret = secret.ok_or(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED)?;
        let is_supported = self.view.image.features().metadata_version().supports_delegation_tokens();
        is_supported.then_some(secret).ok_or(ErrorCode::UNSUPPORTED_VERSION)
    }

    /// The time after a period. The setting `limit` caps it, and replaces one that is not positive.
    fn after(&self, period_ms: i64, limit: &str) -> i64 {
        let limit = self.view.config.integer(limit).expect("the setting has a default");
        self.now_ms.saturating_add(if period_ms > 0 { period_ms.min(limit) } else { limit })
    }

    fn find(&self, hmac: &[u8]) -> Result<(&'a str, &'a DelegationToken), ErrorCode> {
        let secret = self.secret()?;
        let found = self.view.image.delegation_tokens().iter().find(|(id, _)| secret.verifies(id, hmac));
        found.map(|(id, token)| (id, &**token)).ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)
    }

    /// Neither the requester nor a super user may renew or expire a token.
    fn check_renewer(&self, token: &DelegationToken) -> Result<(), ErrorCode> {
        let sender = text(self.sender);
        let is_allowed = token.owner == sender || token.renewers.contains(&sender);
        is_allowed.then_some(()).ok_or(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH)
    }

    fn set_expiry(
        &self,
        id: &str,
        token: &DelegationToken,
        at: i64,
    ) -> Result<(MetadataRecord<'static>, i64), ErrorCode> {
        if token.expires_at() < self.now_ms {
            return Err(ErrorCode::DELEGATION_TOKEN_EXPIRED);
        }
        let expiration_timestamp = at.min(token.max_timestamp);
        Ok((DelegationToken { expiration_timestamp, ..token.clone() }.into_record(id), expiration_timestamp))
    }
}

/// The records that remove some or all of the expired tokens.
pub(crate) fn remove_expired(view: View<'_>, now_ms: i64) -> Records {
    let expired = view.image.delegation_tokens().iter().filter(|(_, token)| token.expires_at() < now_ms);
    expired.take(MAX_REMOVALS).map(|(id, _)| removal(id)).collect()
}

fn removal(id: &str) -> MetadataRecord<'static> {
    RemoveDelegationTokenRecord { token_id: id.to_owned().into() }.into()
}

fn text((kind, name): (&str, &str)) -> String {
    format!("{kind}:{name}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestNode, config};

    fn at(node: &TestNode, now_ms: i64) -> Tokens<'_> {
        Tokens { view: node.view(), sender: ("User", "alice"), now_ms }
    }

    #[test]
    fn a_token_lives_within_the_limits_and_is_then_removed() {
        let settings = format!("{}=k\n{RENEWAL_PERIOD}=100\n{MAX_LIFETIME}=700", TokenSecret::SETTING);
        let (mut node, mut rng) =
            (TestNode { config: config(&settings), ..TestNode::new() }, milena_io::SimRng::new(1));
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
