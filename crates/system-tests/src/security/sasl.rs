//! The client's side of PLAIN, SCRAM and OAUTHBEARER. A login is a JSON object, so that a case can vary each part:
//!
//! | field | meaning | default |
//! |---|---|---|
//! | `mechanism`, `user` | | |
//! | `password` | for OAUTHBEARER, the token | `USER-pw`, or for SCRAM `USER-MECHANISM` |
//! | `version` | of SaslHandshake | 1 |
//! | `gs2`, `ext` | the GS2 header and the extensions | `n,,` and none |
//! | `nonce` | `client` or `doubled`, for a wrong nonce in SCRAM's final message | |

use anyhow::{Context, Result, ensure};
use aws_lc_rs::{digest, hmac, pbkdf2};
use milena_testkit::wire;
use serde_json::{Value, json};

use super::connection::Connection;
use super::responses::{error, int, merge, text};

pub(crate) const SCRAM_256: &str = "SCRAM-SHA-256";
/// The name of the mechanism.
pub const SCRAM_512: &str = "SCRAM-SHA-512";
const CLIENT_NONCE: &str = "clientnonce";
/// An outcome names the first of these limits that a session's lifetime keeps, in seconds.
const LIFETIMES: [i64; 6] = [10, 120, 600, 3600, 86_400, i64::MAX / 1000];

/// The login of a user with the default password.
pub fn login(mechanism: &str, user: &str) -> Value {
    json!({"mechanism": mechanism, "user": user})
}

/// The login with the delegation token of a CreateDelegationToken response.
pub(crate) fn token_login(mechanism: &str, token: &Value) -> Value {
    json!({"mechanism": mechanism, "user": token["tokenId"], "password": token["hmac"], "ext": ",tokenauth=true"})
}

pub(super) fn password(login: &Value) -> String {
    match (login["password"].as_str(), text(&login["mechanism"])) {
        (Some(password), _) => password.to_owned(),
        (None, "PLAIN") => format!("{}-pw", text(&login["user"])),
        (None, mechanism) => format!("{}-{mechanism}", text(&login["user"])),
    }
}

fn algorithms(login: &Value) -> (hmac::Algorithm, pbkdf2::Algorithm) {
    match text(&login["mechanism"]) {
        SCRAM_512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        _ => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
    }
}

pub(super) fn salted_password(login: &Value, salt: &[u8], iterations: u32) -> Result<Vec<u8>> {
    let (hmac, derivation) = algorithms(login);
    let mut salted = vec![0; hmac.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, iterations.try_into()?, salt, password(login).as_bytes(), &mut salted);
    Ok(salted)
}

impl Connection {
    /// Logs in, and fails unless the server accepts the login.
    pub fn logged_in(mut self, login: &Value) -> Result<Self> {
        let outcome = self.log_in(login)?;
        ensure!(outcome["errorCode"] == "NONE" && outcome["serverProved"] != false, "{login}: {outcome}");
        Ok(self)
    }

    /// Runs the handshake and the exchange, and returns the outcome.
    pub(crate) fn log_in(&mut self, login: &Value) -> Result<Value> {
        self.call_ok("SaslHandshake", i16::from(login["version"] != 0), &json!({"mechanism": login["mechanism"]}))?;
        let (gs2, extensions) = (login["gs2"].as_str().unwrap_or("n,,"), text(&login["ext"]));
        let (user, password) = (text(&login["user"]), password(login));
        match text(&login["mechanism"]) {
            "PLAIN" => Ok(self.step(login, &format!("\0{user}\0{password}"))?.0),
            "OAUTHBEARER" => match self.step(login, &format!("{gs2}\x01auth=Bearer {password}\x01{extensions}\x01"))? {
                (outcome, challenge) if challenge.is_empty() => Ok(outcome),
                (_, challenge) => {
                    Ok(merge(json!({"challenge": challenge.parse::<Value>()?}), &self.step(login, "\x01")?.0))
                }
            },
            _ => self.scram(login, gs2, &format!("n={user},r={CLIENT_NONCE}{extensions}")),
        }
    }

    /// The exchange of RFC 5802.
    fn scram(&mut self, login: &Value, gs2: &str, first: &str) -> Result<Value> {
        let (outcome, challenge) = self.step(login, &format!("{gs2}{first}"))?;
        if outcome["errorCode"] != "NONE" {
            return Ok(outcome);
        }
        let attribute =
            |name: &'static str| challenge.split(',').find_map(|part| part.strip_prefix(name)).context(name);
        let iterations: u32 = attribute("i=")?.parse()?;
        let salted = salted_password(login, &wire::from_base64(attribute("s=")?)?, iterations)?;
        let nonce = match text(&login["nonce"]) {
            "client" => CLIENT_NONCE.to_owned(),
            "doubled" => format!("{CLIENT_NONCE}{}", attribute("r=")?),
            _ => attribute("r=")?.to_owned(),
        };
        let last = format!("c={},r={nonce}", wire::base64(gs2.as_bytes()));
        let (transcript, (algorithm, _)) = (format!("{first},{challenge},{last}"), algorithms(login));
        let sign =
            |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes()).as_ref().to_vec();
        let client_key = sign(&salted, "Client Key");
        let signature = sign(digest::digest(algorithm.digest_algorithm(), &client_key).as_ref(), &transcript);
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(key, signature)| key ^ signature).collect();
        let (mut outcome, verifier) = self.step(login, &format!("{last},p={}", wire::base64(&proof)))?;
        if outcome["errorCode"] == "NONE" {
            let expected = wire::base64(&sign(&sign(&salted, "Server Key"), &transcript));
            outcome["serverProved"] = (verifier == format!("v={expected}")).into();
            outcome["iterations"] = iterations.into();
        }
        Ok(outcome)
    }

    /// As [`Self::authenticate`], in the framing of the login's handshake version.
    fn step(&mut self, login: &Value, token: &str) -> Result<(Value, String)> {
        if login["version"] != 0 {
            return self.authenticate(2, token);
        }
        Ok((json!({"errorCode": "NONE"}), String::from_utf8(self.exchange(&wire::framed(token.as_bytes()))?)?))
    }

    /// Sends a token in SaslAuthenticate. Returns the outcome and the server's token.
    pub(super) fn authenticate(&mut self, version: i16, token: &str) -> Result<(Value, String)> {
        let response = self.call("SaslAuthenticate", version, &json!({"authBytes": wire::base64(token.as_bytes())}))?;
        let (mut outcome, lifetime_ms) = (json!({"errorCode": error(&response)}), int(&response["sessionLifetimeMs"]));
        if let Some(limit) = LIFETIMES.into_iter().find(|limit| (1..=limit * 1000).contains(&lifetime_ms)) {
            outcome["session"] = format!("up to {limit} s").into();
        }
        Ok((outcome, String::from_utf8(wire::from_base64(text(&response["authBytes"]))?)?))
    }
}
