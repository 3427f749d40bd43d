//! Names the cause of an error status. All three providers send an XML body with a code and a message.

use std::io::ErrorKind;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::http::response::Parts;
use hyper::{Method, Response};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use serde_json::Value;

use crate::error::Failure;
use crate::xml;

const MAX_BODY_BYTES: usize = 64 << 10;
const MAX_REASON_CHARS: usize = 400;

pub(super) async fn read(origin: &str, method: &Method, response: Response<Incoming>) -> Failure {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    explain(origin, method, &head, &body)
}

pub(super) fn explain(origin: &str, method: &Method, head: &Parts, body: &[u8]) -> Failure {
    let body = String::from_utf8_lossy(body);
    let header = |name| Some(head.headers.get(name)?.to_str().ok()?.to_owned());
    // Identity providers send JSON. Other fields are left out, because they may quote a token.
    let json = |name| Some(serde_json::from_str::<Value>(&body).ok()?[name].as_str()?.to_owned());
    let code = xml::text(&body, "Code").or_else(|| header("x-ms-error-code")).or_else(|| json("error"));
    let message = xml::text(&body, "Message").or_else(|| json("error_description"));
    let reason = Vec::from_iter([code.clone(), message].into_iter().flatten()).join(": ");
    let reason = if reason.is_empty() { head.status.canonical_reason().unwrap_or_default() } else { &reason };
    let reason: String = reason.chars().take_while(|c| !c.is_control()).take(MAX_REASON_CHARS).collect();
    let status = head.status.as_u16();
    let code = code.unwrap_or_default();
    let retry_after = header("retry-after").and_then(|value| retry_after(&value, Timestamp::now()));
    let kind = kind(status, &code, retry_after.is_some());
    let advice = match header("x-amz-bucket-region").or_else(|| xml::text(&body, "Region")) {
        Some(region) if is_wrong_region(status, &code) => format!("the region is wrong: set it to {region}"),
        _ if kind == ErrorKind::NotFound => "check the prefix, and that no lifecycle rule deletes objects".to_owned(),
        // MinIO sends these when too few of its drives are online.
        _ if matches!(&*code, "SlowDownRead" | "SlowDownWrite") => {
            "check the store's drives and nodes, or lower the load on the store".to_owned()
        }
        _ if kind == ErrorKind::ResourceBusy => {
            "lower the load on the store, or raise its limit on requests".to_owned()
        }
        _ if is_key_unusable(&code) || reason.contains("kms:") || reason.contains("KMS") => {
            "check that the encryption key exists and is enabled; on S3, grant kms:GenerateDataKey and kms:Decrypt"
                .to_owned()
        }
        _ if reason.to_ascii_lowercase().contains("content-md5") => "set the option content_md5=true".to_owned(),
        _ => advice(status, &code, method).to_owned(),
    };
    Failure {
        kind,
        status: Some(status),
        retry_after: retry_after.unwrap_or_default(),
        is_unreadable: kind == ErrorKind::PermissionDenied && (is_archived(&code) || is_key_unusable(&code)),
        code,
        cause: format!("{origin} returned {status} {}", reason.trim_end_matches('.')),
        advice,
    }
}

fn kind(status: u16, code: &str, has_retry_after: bool) -> ErrorKind {
    match (status, code) {
        // A bare 404 may come from another server.
        (404, "NoSuchKey" | "BlobNotFound" | "NoSuchUpload") => ErrorKind::NotFound,
        (412, "" | "PreconditionFailed" | "ConditionNotMet") | (409, "BlobAlreadyExists") | (304, _) => {
            ErrorKind::AlreadyExists
        }
        (429, _) | (_, "ServerBusy" | "RequestLimitExceeded" | "TooManyRequests") => ErrorKind::ResourceBusy,
        // With MinIO's SlowDownRead and SlowDownWrite, and the ThrottlingException of KMS, which has the status 400.
        _ if code.starts_with("SlowDown") || code.contains("Throttl") => ErrorKind::ResourceBusy,
        (503, _) if has_retry_after && !code.ends_with("NotInitialized") => ErrorKind::ResourceBusy,
        (400, "XMinioInvalidObjectName" | "KeyTooLongError") => ErrorKind::InvalidFilename,
        (401 | 403, _) | (400, "InvalidAuthenticationInfo") => ErrorKind::PermissionDenied,
        (400, _) if is_token_rejected(code) => ErrorKind::PermissionDenied,
        (400..500, _) if is_archived(code) || is_key_unusable(code) => ErrorKind::PermissionDenied,
        _ => ErrorKind::Other,
    }
}

fn is_token_rejected(code: &str) -> bool {
    ["ExpiredToken", "ExpiredTokenException", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired"].contains(&code)
}

fn is_archived(code: &str) -> bool {
    ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"].contains(&code)
}

fn is_key_unusable(code: &str) -> bool {
    ["KMS.", "kms:", "CloudKms", "KeyVault"].iter().any(|service| code.starts_with(service))
}

/// Seconds or a date (RFC 9110, section 10.2.3).
fn retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    let date = || DateTimeParser::new().parse_timestamp(value).ok();
    let until_date = || Some(now.duration_until(date()?).try_into().unwrap_or_default());
    value.parse().ok().map(Duration::from_secs).or_else(until_date)
}

fn is_wrong_region(status: u16, code: &str) -> bool {
    status == 301
        || ["AuthorizationHeaderMalformed", "IllegalLocationConstraintException", "InvalidRegion"].contains(&code)
}

fn advice(status: u16, code: &str, method: &Method) -> &'static str {
    match (status, code) {
        (_, "InvalidAccessKeyId") => "the access key id is wrong, or belongs to another store",
        (_, "SignatureDoesNotMatch") => "the secret access key is wrong",
        _ if is_token_rejected(code) => "the session token is wrong or has expired",
        (_, "RequestTimeTooSkewed") => "correct the clock of this machine",
        (_, "NoSuchBucket" | "InvalidBucketName") => "create the bucket, or correct its name",
        (_, "ContainerNotFound") => "create the container, or correct its name",
        (_, "BadDigest" | "XAmzContentSHA256Mismatch") => "check the network and any proxy, which changed the upload",
        (_, "InvalidStorageClass") => "choose a storage class that the store has",
        _ if is_archived(code) => "use no archive class, and restore the objects that have one",
        (_, "AuthenticationFailed" | "AuthorizationFailure") => {
            "check the account, its key or SAS token, and its firewall"
        }
        (401, _) | (_, "InvalidAuthenticationInfo" | "InvalidIdentityToken" | "invalid_grant") => {
            "the credentials are wrong or have expired"
        }
        (403, _) if method == Method::DELETE => "grant permission to delete objects and to abort uploads",
        (403, _) if method.is_safe() => "grant permission to read objects, and to list objects and uploads",
        (403, _) => {
            "grant permission to write objects; if an S3 policy demands encryption, set the options sse and sse_kms_key_id"
        }
        (413, _) => "let the store and any proxy accept bodies of 8 MiB",
        (501, _) => "use a store or gateway that implements this request",
        (409 | 412, _) => "the object exists or is locked",
        (507, _) => "free space in the store",
        (408 | 429 | 500 | 502.., _) => "check the health and the load of the store",
        _ if is_wrong_region(status, code) => "check the region and the endpoint",
        _ => "check that the endpoint has the scheme, host and port of the store's API",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_token_and_a_store_that_is_starting_are_recognized() {
        for (status, code, expected) in [
            (400, "TokenRefreshRequired", ErrorKind::PermissionDenied),
            (400, "ExpiredTokenException", ErrorKind::PermissionDenied),
            (400, "InvalidAuthenticationInfo", ErrorKind::PermissionDenied),
            (503, "XMinioIAMNotInitialized", ErrorKind::Other),
            (503, "SlowDownRead", ErrorKind::ResourceBusy),
        ] {
            assert_eq!(kind(status, code, true), expected, "{code}");
        }
    }

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        for (value, seconds) in [
            ("3", Some(3)),
            ("Thu, 01 Jan 1970 00:00:15 GMT", Some(5)),
            ("Thu, 01 Jan 1970 00:00:05 GMT", Some(0)),
            ("-1", None),
        ] {
            assert_eq!(retry_after(value, Timestamp::constant(10, 0)), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
