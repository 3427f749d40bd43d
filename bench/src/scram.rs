//! The client's side of SCRAM-SHA-512 (RFC 5802).

use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::messages::{self, api};
use crate::wire::{Put, Reader};

pub(crate) struct Scram {
    /// The first message, without its header. The nonce is fixed, which only a load generator can afford.
    first: String,
    password: String,
    /// Derived once, because that costs more than a whole login costs the server.
    salted_password: OnceLock<[u8; 64]>,
}

impl Scram {
    pub(crate) fn new(user: &str, password: String) -> Self {
        Self { first: format!("n={user},r=kbench"), password, salted_password: OnceLock::new() }
    }

    /// Logs in. `exchange` sends a frame and returns the response.
    pub(crate) fn log_in(&self, mut exchange: impl FnMut(&[u8]) -> Result<Vec<u8>>) -> Result<()> {
        let response = exchange(&messages::frame(api::SASL_HANDSHAKE, 1, |out| {
            // This API's header has no tagged fields.
            out.pop();
            out.str16("SCRAM-SHA-512");
        }))?;
        let mut reader = Reader::new(&response);
        reader.i32()?; // correlation id
        messages::check_code(reader.i16()?, "SaslHandshake")?;
        let mut authenticate = |token: String| {
            let response = exchange(&messages::frame(api::SASL_AUTHENTICATE, 2, |out| {
                out.compact_str(&token);
                out.no_tags();
            }))?;
            let mut reader = messages::open_reply(&response, 0)?;
            messages::check_code(reader.i16()?, "SaslAuthenticate")?;
            reader.compact_str()?; // error message
            reader.compact_str().map(str::to_owned)
        };
        let (last, verifier) = self.prove(&authenticate(format!("n,,{}", self.first))?)?;
        ensure!(authenticate(last)? == verifier, "the server's SCRAM signature is wrong");
        Ok(())
    }

    /// The final messages of the client and of the server.
    fn prove(&self, challenge: &str) -> Result<(String, String)> {
        let attribute = |name: &str| {
            challenge.split(',').find_map(|part| part.strip_prefix(name)).context("an incomplete SCRAM challenge")
        };
        let (salt, iterations) = (STANDARD.decode(attribute("s=")?)?, attribute("i=")?.parse()?);
        let salted = self.salted_password.get_or_init(|| {
            let mut salted = [0; 64];
            pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, iterations, &salt, self.password.as_bytes(), &mut salted);
            salted
        });
        let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, key), text.as_bytes());
        let last = format!("c=biws,r={}", attribute("r=")?);
        let (transcript, client_key) = (format!("{},{challenge},{last}", self.first), sign(salted, "Client Key"));
        let signature = sign(digest::digest(&digest::SHA512, client_key.as_ref()).as_ref(), &transcript);
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        let verifier = sign(sign(salted, "Server Key").as_ref(), &transcript);
        Ok((format!("{last},p={}", STANDARD.encode(proof)), format!("v={}", STANDARD.encode(verifier))))
    }
}
