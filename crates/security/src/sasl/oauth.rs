//! OAUTHBEARER (RFC 7628) with signed JWTs (KIP-768), with unsigned ones, or with the tokens of Amazon MSK.

mod allowed;
mod assertion;
mod bearer;
mod endpoint;
mod fetcher;
mod grant;
mod jwks;
mod keys;
mod msk;
mod source;
mod unsecured;
mod validator;

use std::collections::BTreeMap;

pub use bearer::BearerToken;
pub(super) use msk::{AWS_MECHANISM, MSK_PACKAGE, MSK_SETTINGS, MskLogin};
pub use msk::{AwsFinder, AwsIdentity, AwsKeys, AwsOptions, set_aws_finder};
pub(super) use source::TokenSource;
pub(crate) use source::is_token_setting;
pub(super) use unsecured::{UNSECURED_LOGIN, UnsecuredLogin, UnsecuredValidator};
pub(super) use validator::Validator;
pub use validator::verified_claims;

use crate::properties::{Properties, SecurityError};

pub(super) const HANDLER: &str = "sasl.server.callback.handler.class";
pub(super) const LOGIN_HANDLER: &str = "sasl.login.callback.handler.class";
/// Ends each part of a client's message. On its own, it acknowledges the server's error.
pub(super) const SEPARATOR: &str = "\x01";

/// The requested authorization id, which may be empty, and the token in a client's first message.
pub(super) fn parse_message(message: &str) -> Option<(&str, &str)> {
    let mut parts = message.strip_suffix("\x01\x01")?.split(SEPARATOR);
    let acts_as = parts.next()?.strip_prefix("n,")?.strip_suffix(',')?;
    let pairs = parts.map(|part| part.split_once('=').filter(|(key, value)| is_valid_pair(key, value)));
    let (_, auth) = pairs.collect::<Option<Vec<_>>>()?.into_iter().find(|(key, _)| *key == "auth")?;
    let (_, token) = auth.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))?;
    Some((if acts_as.is_empty() { "" } else { acts_as.strip_prefix("a=")? }, token.trim_start()))
}

pub(super) fn client_message(token: &str, extensions: &str) -> String {
    format!("n,,{SEPARATOR}auth=Bearer {token}{SEPARATOR}{extensions}{SEPARATOR}")
}

/// Encodes the JAAS options with this prefix as SASL extensions (KIP-342).
fn extensions(
    properties: &Properties,
    options: &BTreeMap<String, String>,
    prefix: &str,
) -> Result<String, SecurityError> {
    let pairs = options.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
    let encoded = pairs.map(|(key, value)| match key != "auth" && is_valid_pair(key, value) {
        true => Ok(format!("{key}={value}{SEPARATOR}")),
        false => Err(properties.error("sasl.jaas.config", format!("the extension {key:?} is invalid"))),
    });
    encoded.collect()
}

fn is_valid_pair(key: &str, value: &str) -> bool {
    let is_text = |byte: u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic()) && value.bytes().all(is_text)
}
