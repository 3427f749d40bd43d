//! The token of Amazon MSK: a URL for the action `kafka-cluster:Connect`, presigned with Signature Version 4, in base64url.
//! The client never requests that URL.

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::AwsKeys;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// As in AWS's signers.
const LIFETIME_SECONDS: &str = "900";
/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub(super) fn sign(keys: &AwsKeys, region: &str, now: Timestamp, user_agent: &str) -> String {
    // AWS's signers use this domain in China too.
    let host = format!("kafka.{region}.amazonaws.com");
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let date = now.strftime("%Y%m%d").to_string();
    let scope = [&date, region, "kafka-cluster", "aws4_request"];

    let mut query = vec![
        parameter("Action", "kafka-cluster:Connect"),
        parameter("X-Amz-Algorithm", ALGORITHM),
        parameter("X-Amz-Credential", &format!("{}/{}", keys.id, scope.join("/"))),
        parameter("X-Amz-Date", &time),
        parameter("X-Amz-Expires", LIFETIME_SECONDS),
        parameter("X-Amz-SignedHeaders", "host"),
    ];
    if let Some(token) = &keys.session_token {
        query.push(parameter("X-Amz-Security-Token", token));
    }

    // The canonical request has the method, the path, the sorted query, the headers, their names, and the body's hash.
    let mut sorted = query.clone();
    sorted.sort();
    let request = format!("GET\n/\n{}\nhost:{host}\n\nhost\n{}", sorted.join("&"), sha256(""));
    let signed_text = format!("{ALGORITHM}\n{time}\n{}\n{}", scope.join("/"), sha256(&request));

    let mut key = format!("AWS4{}", keys.secret).into_bytes();
    for part in scope {
        key = hmac_sha256(&key, part);
    }
    query.push(parameter("X-Amz-Signature", &hex(&hmac_sha256(&key, &signed_text))));

    // The signature does not cover it.
    query.push(parameter("User-Agent", user_agent));
    URL_SAFE_NO_PAD.encode(format!("https://{host}/?{}", query.join("&")))
}

fn parameter(name: &str, value: &str) -> String {
    format!("{name}={}", utf8_percent_encode(value, ESCAPED))
}

fn hmac_sha256(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

fn sha256(text: &str) -> String {
    hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_that_of_the_signer_of_aws() {
        let vectors = include_str!("../../../../tests/data/msk-tokens.tsv");
        assert_eq!(vectors.lines().count(), 3);

        for line in vectors.lines() {
            let fields = Vec::from_iter(line.split('\t'));
            let [region, time, id, secret, session_token, expected] = fields[..] else { panic!("{line}") };
            let session_token = (!session_token.is_empty()).then(|| session_token.to_owned());
            let keys = AwsKeys { id: id.to_owned(), secret: secret.to_owned(), session_token };

            let token = sign(&keys, region, time.parse().unwrap(), "aws-msk-iam-sasl-signer-python/1.0.2");
            assert_eq!(token, expected, "{region}");
        }
    }
}
