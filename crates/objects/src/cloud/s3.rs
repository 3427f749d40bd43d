//! Amazon S3 and compatible stores.

mod container;
mod endpoints;

use std::sync::Arc;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::header::AUTHORIZATION;
use md5::{Digest, Md5};
use milena_io::background;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::{Attribute, StaticCredentialProvider};

use super::backend::{Backend, Signer, no_retries};
use super::credentials::{Reloaded, malformed, missing};
use super::profile::Profile;
use super::renewal::Issuer;
use crate::bucket::{AWS_SOURCES, Bucket};
use crate::error::OpenError;
use crate::http::{self, Connector};
use crate::variables::Variables;
use container::Agent;
use endpoints::region;
pub(super) use endpoints::{bucket_url, sts_url};

/// Options, with the variables and the key of a profile that give their defaults.
const DEFAULTS: [(&str, &[&str], Option<&str>); 8] = [
    ("region", &["AWS_REGION", "AWS_DEFAULT_REGION"], Some("region")),
    ("endpoint", &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"], Some("endpoint_url")),
    ("ca_file", &["AWS_CA_BUNDLE"], Some("ca_bundle")),
    ("fips", &["AWS_USE_FIPS_ENDPOINT"], Some("use_fips_endpoint")),
    ("dual_stack", &["AWS_USE_DUALSTACK_ENDPOINT"], Some("use_dualstack_endpoint")),
    ("sse", &["AWS_SERVER_SIDE_ENCRYPTION"], None),
    ("sse_kms_key_id", &["AWS_SSE_KMS_KEY_ID"], None),
    ("sse_bucket_key", &["AWS_SSE_BUCKET_KEY_ENABLED"], None),
];

pub(super) const USUAL_VARIABLES: &str = "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";

/// The origin of the keys.
pub(super) enum Source {
    Library(Box<AmazonS3Builder>),
    Container(Agent),
}

impl From<AmazonS3Builder> for Source {
    fn from(builder: AmazonS3Builder) -> Self {
        Self::Library(Box::new(builder))
    }
}

/// A builder with credentials, or `None` if their source has none.
type Found = Result<Option<AmazonS3Builder>, OpenError>;

pub(super) fn backend(bucket: &Bucket, variables: &Variables) -> Result<Backend, OpenError> {
    let (source_name, source) = choose_credentials(bucket, variables)?;
    let bucket = &with_defaults(bucket, variables)?;
    let region = region(bucket);
    let url = bucket_url(bucket, bucket.get("endpoint"), region)?;
    let [http, tokens] = http::clients(&url, bucket, variables)?;
    let credentials = provider(source, Issuer::new(tokens), bucket, variables)?;
    let builder = encrypting(bucket)?
        .with_credentials(credentials.clone())
        .with_skip_signature(bucket.is("anonymous"))
        .with_bucket_name(&bucket.name)
        .with_region(region)
        // In this style, the library takes the endpoint for the bucket's URL.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(&url)
        // SHA-256 can cost several times as much as the rest of an upload, so it is used only if nothing else protects it.
        .with_unsigned_payload(url.starts_with("https:") || bucket.is("content_md5"))
        .with_retry(no_retries());
    let signer = match bucket.is("anonymous") {
        true => Signer::Anonymous,
        false => Signer::S3 { credentials, region: region.to_owned() },
    };
    let connector = match bucket.is("content_md5") {
        true => Connector(HttpClient::new(ContentMd5 { http: http.0.clone(), signer: signer.clone() })),
        false => http.clone(),
    };
    let api = builder.with_http_connector(connector).build().map_err(malformed)?;
    let class = bucket.get("storage_class").map(|class| (Attribute::StorageClass, class.to_owned()));
    Ok(Backend {
        api: Box::new(api),
        http,
        signer,
        url,
        credentials: source_name,
        attributes: class.into_iter().collect(),
    })
}

pub(super) fn with_defaults(bucket: &Bucket, variables: &Variables) -> Result<Bucket, OpenError> {
    let profile = Profile::find(bucket, variables);
    let profile = profile.read().unwrap_or(profile);
    let mut complete = bucket.clone();
    for (option, names, key) in DEFAULTS.into_iter().filter(|(option, ..)| bucket.get(option).is_none()) {
        let variable = names.iter().find_map(|name| Some((*name, variables.get(name)?)));
        if let Some((origin, value)) = variable.or_else(|| Some(("the AWS profile", profile.get(key?)?))) {
            complete.set(option, value).map_err(|error| OpenError::new(error, format!("it comes from {origin}")))?;
        }
    }
    Ok(complete)
}

/// A builder that asks for server-side encryption as the options say.
fn encrypting(bucket: &Bucket) -> Result<AmazonS3Builder, OpenError> {
    let key_id = bucket.get("sse_kms_key_id");
    let needs_kms = key_id.is_some() || bucket.is("sse_bucket_key");
    let method = bucket.get("sse").or(needs_kms.then_some("aws:kms"));
    if needs_kms && method == Some("AES256") {
        let advice = "use sse=aws:kms, or remove sse_kms_key_id and sse_bucket_key";
        return Err(OpenError::new("sse=AES256 uses no KMS key", advice));
    }
    let mut builder = AmazonS3Builder::new();
    for (key, value) in [
        ("aws_server_side_encryption", method),
        ("aws_sse_kms_key_id", key_id),
        ("aws_sse_bucket_key_enabled", bucket.get("sse_bucket_key")),
    ] {
        if let Some(value) = value {
            builder = builder.with_config(key.parse().expect("a key of the library"), value);
        }
    }
    Ok(builder)
}

pub(super) fn provider(
    source: Source,
    issuer: Issuer,
    bucket: &Bucket,
    variables: &Variables,
) -> Result<AwsCredentialProvider, OpenError> {
    let provider = match source {
        Source::Container(agent) => agent.provider(issuer.connector().0),
        Source::Library(builder) => {
            let mut builder = builder.with_bucket_name(&bucket.name).with_retry(no_retries());
            if builder.get_config_value(&Key::RoleArn).is_some() {
                builder = builder.with_config(Key::StsEndpoint, sts_url(bucket, variables)?);
            }
            builder.with_http_connector(issuer.connector()).build().map_err(malformed)?.credentials().clone()
        }
    };
    Ok(issuer.renew(provider))
}

pub(super) fn choose_credentials(bucket: &Bucket, variables: &Variables) -> Result<(&'static str, Source), OpenError> {
    find_credentials(bucket, variables)?.ok_or_else(|| missing(USUAL_VARIABLES))
}

/// The first source that has credentials, in the order of AWS's Java SDK.
pub(super) fn find_credentials(
    bucket: &Bucket,
    variables: &Variables,
) -> Result<Option<(&'static str, Source)>, OpenError> {
    if bucket.is("anonymous") {
        return Ok(Some(("none", with_keys("", "", None).into())));
    }
    if let Some(builder) = keys(["access_key_id", "secret_access_key", "session_token"], |name| bucket.get(name))? {
        return Ok(Some(("settings", builder.into())));
    }
    let only =
        bucket.get("profile").or(bucket.get("credentials_file")).and(Some("profile")).or(bucket.get("credentials"));
    for source in AWS_SOURCES.into_iter().filter(|source| only.is_none_or(|only| only == *source)) {
        let found = match source {
            "environment" => {
                keys(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"], |name| variables.get(name))?
            }
            "web_identity" => web_identity(|name| variables.get(&format!("AWS_{}", name.to_ascii_uppercase()))),
            "profile" => from_profile(Profile::find(bucket, variables).read()?, only.is_some())?,
            "container" => match Agent::find(variables)? {
                Some(agent) => return Ok(Some((source, Source::Container(agent)))),
                None => None,
            },
            _ => (only.is_some() || bucket.is("instance_credentials")).then(|| instance(variables)),
        };
        if let Some(builder) = found {
            return Ok(Some((source, builder.into())));
        }
    }
    match only {
        Some(source) => {
            Err(OpenError::new(format!("the source {source} has no credentials"), "set its AWS_ variables"))
        }
        None => Ok(None),
    }
}

fn with_keys(id: &str, secret: &str, token: Option<&str>) -> AmazonS3Builder {
    let keys = AwsCredential { key_id: id.to_owned(), secret_key: secret.to_owned(), token: token.map(str::to_owned) };
    AmazonS3Builder::new().with_credentials(Arc::new(StaticCredentialProvider::new(keys)))
}

fn keys<'a>(names: [&str; 3], get: impl Fn(&str) -> Option<&'a str>) -> Found {
    match names.map(get) {
        [Some(id), Some(secret), token] => Ok(Some(with_keys(id, secret, token))),
        [None, None, _] => Ok(None),
        _ => Err(OpenError::new(format!("only one of {} and {} is set", names[0], names[1]), "set both")),
    }
}

fn web_identity<'a>(get: impl Fn(&str) -> Option<&'a str>) -> Option<AmazonS3Builder> {
    let builder = AmazonS3Builder::new()
        .with_config(Key::WebIdentityTokenFile, get("web_identity_token_file")?)
        .with_config(Key::RoleArn, get("role_arn")?)
        .with_config(Key::RoleSessionName, get("role_session_name").unwrap_or("milena"));
    Some(builder)
}

fn from_profile(profile: Profile, is_required: bool) -> Found {
    if let Some(builder) = web_identity(|key| profile.get(key)) {
        return Ok(Some(builder));
    }
    if let Some(keys) = profile.keys().filter(|_| profile.get("role_arn").is_none()) {
        return Ok(Some(
            AmazonS3Builder::new().with_credentials(Reloaded::new(keys, move || profile.read().ok()?.keys())),
        ));
    }
    let unsupported = ["role_arn", "sso_session", "sso_start_url", "credential_process"];
    let problem = match unsupported.into_iter().find(|key| profile.get(key).is_some()) {
        Some(key) => format!("uses {key}, which is not supported"),
        None if is_required || profile.name != "default" => "is missing or has no keys".to_owned(),
        None => return Ok(None),
    };
    let advice = "use a profile with aws_access_key_id and aws_secret_access_key";
    Err(OpenError::new(format!("the AWS profile {} {problem}", profile.name), advice))
}

/// The library's default.
fn instance(variables: &Variables) -> AmazonS3Builder {
    match variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        Some(url) => AmazonS3Builder::new().with_metadata_endpoint(url.trim_end_matches('/')),
        None => AmazonS3Builder::new(),
    }
}

/// Adds `Content-MD5` to uploads, as buckets with Object Lock and some stores demand.
#[derive(Debug)]
struct ContentMd5 {
    http: HttpClient,
    signer: Signer,
}

#[async_trait]
impl HttpService for ContentMd5 {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            let mut hash = Md5::new();
            let mut body = request.body().clone();
            while let Some(frame) = body.frame().await {
                for step in frame?.into_data().unwrap_or_default().chunks(background::STEP_BYTES) {
                    hash.update(step);
                    background::yield_if_due();
                }
            }
            let value = BASE64_STANDARD.encode(hash.finalize()).parse().expect("base64 is ASCII");
            request.headers_mut().insert("content-md5", value);
            // The signature must cover the new header.
            request.headers_mut().remove(AUTHORIZATION);
            self.signer.sign(&mut request).await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        self.http.execute(request).await
    }
}
