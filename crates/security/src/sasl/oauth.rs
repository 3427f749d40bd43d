//! OAUTHBEARER (RFC 7628) with signed JWTs (KIP-768).

mod endpoint;
mod keys;
mod source;
mod validator;

pub use source::TokenError;
pub(super) use source::TokenSource;
pub(super) use validator::Validator;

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

fn is_valid_pair(key: &str, value: &str) -> bool {
    let is_text = |byte: u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic()) && value.bytes().all(is_text)
}
