//! The outcome of a request, and a server's reason for a rejection.

use std::fmt::Display;

use hyper::StatusCode;
use serde_json::Value;

const MAX_REASON_CHARS: usize = 600;
/// The fields of an error in RFC 6749, then those of Okta, and that of most other servers.
const REASON_FIELDS: [&str; 5] = ["error", "error_description", "errorCode", "errorSummary", "message"];

/// A response with any status.
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The content.
    pub body: Vec<u8>,
    pub(crate) location: Option<String>,
}

/// A request has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct HttpError {
    /// Whether another attempt may succeed.
    pub is_retriable: bool,
    /// One line without credentials.
    pub reason: String,
}

impl HttpError {
    /// An error that another attempt would repeat.
    pub fn permanent(reason: impl Display) -> Self {
        Self { is_retriable: false, reason: reason.to_string() }
    }

    /// An error that may pass.
    pub fn retriable(reason: impl Display) -> Self {
        Self { is_retriable: true, reason: reason.to_string() }
    }
}

impl Response {
    /// The body of a successful response.
    ///
    /// # Errors
    /// The status with the [`reason`](Self::reason). Error statuses are retriable as in Kafka's token requests.
    pub fn success(self, secrets: &[&str]) -> Result<Vec<u8>, HttpError> {
        if self.status.is_success() {
            return Ok(self.body);
        }
        let reason = self.reason(secrets).map(|reason| format!(": {reason}")).unwrap_or_default();
        Err(HttpError {
            is_retriable: !matches!(self.status.as_u16(), 300..=407 | 409..=415 | 501 | 505),
            reason: format!("HTTP status {}{reason}", self.status),
        })
    }

    /// The server's explanation as one short line. It omits `secrets` and JWTs, because a server may quote the request.
    pub fn reason(&self, secrets: &[&str]) -> Option<String> {
        let mut text = match serde_json::from_slice::<Value>(&self.body) {
            _ if self.status.is_redirection() => "this redirect is not followed; use the final URL".to_owned(),
            Ok(json) => {
                let error = if json["error"].is_object() { &json["error"] } else { &json };
                let fields: Vec<_> = REASON_FIELDS.iter().filter_map(|field| error[field].as_str()).collect();
                if fields.is_empty() && !self.status.is_success() { json.to_string() } else { fields.join(": ") }
            }
            // It may be a token.
            Err(_) if self.status.is_success() => return None,
            Err(_) => String::from_utf8_lossy(&self.body).into_owned(),
        };
        for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
            let quoted = Value::from(*secret).to_string();
            text = text.replace(secret, "***").replace(&quoted[1..quoted.len() - 1], "***");
        }
        let words = text.split(|it: char| !it.is_ascii_graphic() && !it.is_alphanumeric()).filter(|it| !it.is_empty());
        // The base64 of `{"` and a letter.
        let words: Vec<_> =
            words.take(MAX_REASON_CHARS).map(|word| if word.contains("eyJ") { "***" } else { word }).collect();
        (!words.is_empty()).then(|| words.join(" ").chars().take(MAX_REASON_CHARS).collect())
    }
}
