//! The name and the options of a bucket. docs/reference/object-stores.md describes the options.

use std::collections::BTreeMap;
use std::fmt;

use hyper::Uri;

use crate::error::OpenError;

/// The API of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3 and compatible stores.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage, where a bucket is called a container.
    Azure,
}

/// Options that a URL cannot have, because it is logged and described.
pub(crate) const SECRETS: [&str; 7] = [
    "access_key_id",
    "account_key",
    "connection_string",
    "credentials_json",
    "sas_token",
    "secret_access_key",
    "session_token",
];

const FLAGS: [&str; 8] = [
    "anonymous",
    "content_md5",
    "dual_stack",
    "fips",
    "instance_credentials",
    "path_style",
    "sse_bucket_key",
    "verify_certificate",
];
const SSE_METHODS: [&str; 3] = ["AES256", "aws:kms", "aws:kms:dsse"];

/// The values of the option `credentials`, in the order in which they are tried without it.
pub(crate) const AWS_SOURCES: [&str; 5] = ["environment", "web_identity", "profile", "container", "instance"];

impl Provider {
    fn options(self) -> Vec<&'static str> {
        let own: &[&str] = match self {
            Self::S3 => &[
                "region",
                "path_style",
                "storage_class",
                "content_md5",
                "sse",
                "sse_kms_key_id",
                "sse_bucket_key",
                "fips",
                "dual_stack",
                "profile",
                "credentials",
                "credentials_file",
                "anonymous",
            ],
            Self::Gcs => &["credentials_file", "anonymous"],
            Self::Azure => &["account"],
        };
        [&["endpoint"], own, &["instance_credentials", "ca_file", "verify_certificate"]].concat()
    }
}

/// A bucket, or the part of it below a prefix. It is displayed as its URL without the options.
#[derive(Clone, PartialEq, Eq)]
pub struct Bucket {
    pub(crate) provider: Provider,
    pub(crate) name: String,
    /// Empty, or ends with `/`.
    pub(crate) prefix: String,
    options: BTreeMap<String, String>,
}

impl Bucket {
    /// A whole bucket without options.
    ///
    /// # Errors
    /// No provider allows the name.
    pub fn new(provider: Provider, name: &str) -> Result<Self, OpenError> {
        if !is_name(name) {
            let advice = "it has letters, digits, dots and hyphens; a server's address belongs in the option endpoint";
            return Err(OpenError::new("the name of the bucket is not valid", advice));
        }
        Ok(Self { provider, name: name.to_owned(), prefix: String::new(), options: BTreeMap::new() })
    }

    /// Sets an option of a URL, or a secret such as `secret_access_key`.
    ///
    /// # Errors
    /// The option is unknown, or its value is not valid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), OpenError> {
        let known = self.provider.options();
        if !known.contains(&name) && !SECRETS.contains(&name) {
            return Err(OpenError::new(format!("unknown option {name:?}"), format!("use {}", known.join(", "))));
        }
        let invalid = |advice: &str| Err(OpenError::new(format!("the value of {name} is not valid"), advice));
        let value = if FLAGS.contains(&name) { value.to_ascii_lowercase() } else { value.to_owned() };
        match name {
            _ if FLAGS.contains(&name) && value.parse::<bool>().is_err() => return invalid("use true or false"),
            _ if value.is_empty() => return invalid("it must not be empty"),
            "account" | "region" | "storage_class" if !is_name(&value) => return invalid("it must be one word"),
            "storage_class" if ["GLACIER", "DEEP_ARCHIVE"].contains(&&*value) => {
                return invalid("objects of an archive class cannot be read; use GLACIER_IR");
            }
            "credentials" if !AWS_SOURCES.contains(&&*value) => {
                return invalid(&format!("use {}", AWS_SOURCES.join(", ")));
            }
            "sse" if !SSE_METHODS.contains(&&*value) => return invalid(&format!("use {}", SSE_METHODS.join(", "))),
            "sse_kms_key_id" if !value.chars().all(|c| c.is_ascii_graphic()) => {
                return invalid("use the key's ARN, id or alias");
            }
            "endpoint" => drop(endpoint(&value)?),
            _ => {}
        }
        self.options.insert(name.to_owned(), value);
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    pub(crate) fn is(&self, flag: &str) -> bool {
        self.get(flag) == Some("true")
    }
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// A server's URL as it is signed: in lower case up to the path, without a default port or a final `/`.
pub(crate) fn endpoint(text: &str) -> Result<String, OpenError> {
    let normalize = |url: Uri| {
        let scheme = url.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))?;
        let authority = url.authority()?.as_str().to_ascii_lowercase();
        let has_valid_port = url.port().is_some() || authority.len() == url.host()?.len();
        let authority = authority.trim_end_matches(if scheme == "http" { ":80" } else { ":443" });
        (has_valid_port && !url.host()?.is_empty() && !text.contains(['@', '?', '#']))
            .then(|| format!("{scheme}://{authority}{}", url.path().trim_end_matches('/')))
    };
    let advice = "write it as https://HOST or http://HOST:PORT, without credentials or a query";
    text.parse().ok().and_then(normalize).ok_or_else(|| OpenError::new("the endpoint is not valid", advice))
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.provider {
            Provider::S3 => "s3",
            Provider::Gcs => "gs",
            Provider::Azure => "az",
        };
        f.write_str(format!("{scheme}://{}/{}", self.name, self.prefix).trim_end_matches('/'))
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} with {:?}", self.options.keys())
    }
}
