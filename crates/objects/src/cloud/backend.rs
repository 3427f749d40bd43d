//! Single requests. They run on the store's threads.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use hyper::{Method, Request};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::gcp::GcpCredentialProvider;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{Attributes, ObjectStore, PutMode, PutOptions, PutPayload, RetryConfig};

use crate::error::{Failure, chain};
use crate::http::Connector;
use crate::key;

/// The codes of a 403 that says nothing of an object.
const CREDENTIAL_ERRORS: [&str; 7] = [
    "AuthenticationFailed",
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "InvalidTokenId",
    "RequestTimeTooSkewed",
    "SignatureDoesNotMatch",
];
/// Limit on the listing that shows whether one key exists. A store may return pages without any key.
const MAX_PAGES: usize = 32;

pub(super) trait Api: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Api for T {}

/// Authorizes the requests that the library lacks.
#[derive(Debug, Clone)]
pub(super) enum Signer {
    Anonymous,
    S3 { credentials: AwsCredentialProvider, region: String },
    Gcs(GcpCredentialProvider),
    Azure { credentials: AzureCredentialProvider, account: String },
}

impl Signer {
    /// The signature does not cover a body.
    pub(super) async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        match self {
            Self::Anonymous => Ok(()),
            Self::S3 { credentials, region } => AwsAuthorizer::new(&*credentials.get_credential().await?, "s3", region)
                .with_sign_payload(false)
                .try_authorize(request, None),
            Self::Gcs(credentials) => {
                let bearer = format!("Bearer {}", credentials.get_credential().await?.bearer).parse().ok();
                request.headers_mut().extend(bearer.map(|bearer| (hyper::header::AUTHORIZATION, bearer)));
                Ok(())
            }
            Self::Azure { credentials, account } => {
                AzureAuthorizer::new(&*credentials.get_credential().await?, account).try_authorize(request)
            }
        }
    }
}

pub(super) struct Backend {
    pub(super) api: Box<dyn Api>,
    pub(super) http: Connector,
    pub(super) signer: Signer,
    /// The bucket's URL, without a final `/`.
    pub(super) url: String,
    /// The source of the credentials, for the log.
    pub(super) credentials: &'static str,
    /// For new objects.
    pub(super) attributes: Attributes,
}

/// The HTTP client retries.
pub(super) fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

pub(super) fn io_error(error: impl std::error::Error + 'static) -> io::Error {
    let failure = chain(&error).find_map(|cause| cause.downcast_ref::<Failure>());
    failure.map_or_else(|| io::Error::other(error.to_string()), |failure| failure.clone().into())
}

impl Backend {
    /// A request without a body. The `target` follows the bucket's URL.
    pub(super) async fn send(&self, method: Method, target: &str) -> io::Result<Bytes> {
        let request = Request::builder().method(method).uri(format!("{}{target}", self.url));
        let mut request = request.body(HttpRequestBody::empty()).map_err(io_error)?;
        self.signer.sign(&mut request).await.map_err(io_error)?;
        self.http.0.execute(request).await.map_err(io_error)?.into_body().bytes().await.map_err(io_error)
    }

    /// The library would send a batch request, which some stores lack, or accept only with `Content-MD5`.
    pub(super) async fn delete(&self, path: &str, query: &str) -> io::Result<()> {
        match self.send(Method::DELETE, &format!("/{}{query}", key::escape(path).replace("%2F", "/"))).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    pub(super) async fn put(self: Arc<Self>, path: Path, payload: PutPayload, mode: PutMode) -> io::Result<()> {
        let options = PutOptions { mode, attributes: self.attributes.clone(), ..PutOptions::default() };
        self.api.put_opts(&path, payload, options).await.map(drop).map_err(io_error)
    }

    pub(super) async fn delete_object(self: Arc<Self>, path: Path) -> io::Result<()> {
        let Err(error) = self.delete(path.as_ref(), "").await else { return Ok(()) };
        let error = self.check_missing(&path, error).await;
        if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
    }

    /// Decides by a listing whether an ambiguous error means a missing object. S3 returns 403 for one if the permission to
    /// list is limited to a prefix, and some stores return a 404 without a known code.
    pub(super) async fn check_missing(&self, path: &Path, error: io::Error) -> io::Error {
        let is_ambiguous = |it: &&Failure| match it.status {
            Some(403) => !it.is_unreadable && !CREDENTIAL_ERRORS.contains(&&*it.code),
            Some(404) => it.kind == io::ErrorKind::Other,
            _ => false,
        };
        let Some(failure) = Failure::of(&error).filter(is_ambiguous).cloned() else { return error };
        match self.is_listed(path).await {
            Ok(false) => {}
            // The listing also shows that the credentials are valid.
            Ok(true) => return Failure { is_unreadable: failure.status == Some(403), ..failure }.into(),
            Err(outage) if Failure::of(&outage).is_some_and(Failure::is_retriable) => return outage,
            Err(_) => return error,
        }

        let advice = "check the prefix, and that no lifecycle rule deletes objects";
        Failure::new(io::ErrorKind::NotFound, format!("{}, and does not list the object", failure.cause), advice).into()
    }

    /// Whether a whole listing of the keys that differ at most from the last character on has this one.
    async fn is_listed(&self, path: &Path) -> io::Result<bool> {
        // The library drops the blob whose name equals the prefix from Azure's listings.
        let mut prefix = path.to_string();
        prefix.pop();

        let mut page_token = None;
        for _ in 0..MAX_PAGES {
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let page = self.api.list_paginated(Some(&prefix), options).await.map_err(io_error)?;
            if page.result.objects.iter().any(|object| object.location == *path) {
                return Ok(true);
            }
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(false);
            }
        }
        Err(io::Error::other("the listing does not end"))
    }
}
