//! Amazon S3 and compatible stores.

use std::net::Ipv4Addr;
use std::sync::Arc;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::header::AUTHORIZATION;
use md5::{Digest, Md5};
use milena_io::background;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::{Attribute, StaticCredentialProvider};

use super::backend::{Backend, Signer, no_retries};
use super::credentials::{Reloaded, malformed, missing};
use super::profile::Profile;
use crate::bucket::{AWS_SOURCES, Bucket, endpoint};
use crate::error::OpenError;
use crate::http::{self, Connector};
use crate::variables::Variables;

/// A builder with credentials, or `None` if their source has none.
type Found = Result<Option<AmazonS3Builder>, OpenError>;

pub(super) fn backend(bucket: &Bucket, variables: &Variables) -> Result<Backend, OpenError> {
    let (source, builder) = choose_credentials(bucket, variables)?;
    let profile = Profile::find(bucket, variables);
    let profile = profile.read().unwrap_or(profile);
    let setting = |option, names, key| bucket.get(option).or(variables.first(names)).or(profile.get(key));
    let region = setting("region", &["AWS_REGION", "AWS_DEFAULT_REGION"], "region").unwrap_or("us-east-1");
    let server = setting("endpoint", &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"], "endpoint_url");
    let url = bucket_url(bucket, server, region)?;
    let http = http::client(&url, bucket, setting("ca_file", &["AWS_CA_BUNDLE"], "ca_bundle"), variables)?;
    let builder = builder
        .with_bucket_name(&bucket.name)
        .with_region(region)
        // In this style, the library takes the endpoint for the bucket's URL.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(&url)
        .with_config(Key::StsEndpoint, sts_url(variables, region))
        // SHA-256 can cost several times as much as the rest of an upload, so it is used only if nothing else protects it.
        .with_unsigned_payload(url.starts_with("https:") || bucket.is("content_md5"))
        .with_retry(no_retries())
        .with_http_connector(http.clone());
    let mut api = builder.clone().build().map_err(malformed)?;
    let credentials = api.credentials().clone();
    let signer = match bucket.is("anonymous") {
        true => Signer::Anonymous,
        false => Signer::S3 { credentials: credentials.clone(), region: region.to_owned() },
    };
    if bucket.is("content_md5") {
        let hashing = Connector(HttpClient::new(ContentMd5 { http: http.0.clone(), signer: signer.clone() }));
        api = builder.with_credentials(credentials).with_http_connector(hashing).build().map_err(malformed)?;
    }
    let class = bucket.get("storage_class").map(|class| (Attribute::StorageClass, class.to_owned()));
    Ok(Backend { api: Box::new(api), http, signer, url, credentials: source, attributes: class.into_iter().collect() })
}

fn aws_endpoint(service: &str, region: &str) -> String {
    format!("https://{service}.{region}.amazonaws.com{}", if region.starts_with("cn-") { ".cn" } else { "" })
}

pub(super) fn sts_url(variables: &Variables, region: &str) -> String {
    variables
        .first(&["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])
        .map_or_else(|| aws_endpoint("sts", region), str::to_owned)
}

pub(super) fn bucket_url(bucket: &Bucket, server: Option<&str>, region: &str) -> Result<String, OpenError> {
    let url = endpoint(server.unwrap_or(&aws_endpoint("s3", region)))?;
    let (scheme, address) = url.split_once("://").unwrap_or_default();
    let host = address.split([':', '/']).next().unwrap_or_default();
    let name = &bucket.name;
    let can_be_host = host.contains('.')
        && host.parse::<Ipv4Addr>().is_err()
        && !name.contains(|c: char| c.is_ascii_uppercase() || c == '.' || c == '_');
    let is_host = can_be_host && bucket.get("path_style").map_or(server.is_none(), |style| style == "false");
    Ok(if is_host { format!("{scheme}://{name}.{address}") } else { format!("{url}/{name}") })
}

/// The first source that has credentials, in the order of AWS's Java SDK.
pub(super) fn choose_credentials(
    bucket: &Bucket,
    variables: &Variables,
) -> Result<(&'static str, AmazonS3Builder), OpenError> {
    if bucket.is("anonymous") {
        return Ok(("none", with_keys("", "", None).with_skip_signature(true)));
    }
    if let Some(builder) = keys(["access_key_id", "secret_access_key", "session_token"], |name| bucket.get(name))? {
        return Ok(("settings", builder));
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
            "container" => container(variables)?,
            _ => (only.is_some() || bucket.is("instance_credentials")).then(|| instance(variables)),
        };
        if let Some(builder) = found {
            return Ok((source, builder));
        }
    }
    Err(match only {
        Some(source) => OpenError::new(format!("the source {source} has no credentials"), "set its AWS_ variables"),
        None => missing("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"),
    })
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

fn container(variables: &Variables) -> Found {
    const TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
    let builder = AmazonS3Builder::new();
    if let Some(path) = variables.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        return Ok(Some(builder.with_config(Key::ContainerCredentialsRelativeUri, path)));
    }
    let Some(url) = variables.get("AWS_CONTAINER_CREDENTIALS_FULL_URI") else { return Ok(None) };
    let no_token = || OpenError::new("AWS_CONTAINER_CREDENTIALS_FULL_URI needs a token", format!("set {TOKEN_FILE}"));
    let token = variables.get(TOKEN_FILE).ok_or_else(no_token)?;
    Ok(Some(
        builder
            .with_config(Key::ContainerCredentialsFullUri, url)
            .with_config(Key::ContainerAuthorizationTokenFile, token),
    ))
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
