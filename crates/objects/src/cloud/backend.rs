//! Single requests. They run on the store's threads.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use hyper::{Method, Request};
use milena_io::objects::Download;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::azure::{AzureAuthorizer, AzureCredentialProvider};
use object_store::client::{HttpRequest, HttpRequestBody};
use object_store::gcp::GcpCredentialProvider;
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{Attributes, GetOptions, GetRange, ObjectStore, PutMode, PutOptions, PutPayload, RetryConfig};

use crate::buffers::Buffer;
use crate::error::{Failure, chain};
use crate::http::Connector;
use crate::key;

/// The largest segment.
const MAX_DOWNLOAD_BYTES: u64 = 2 << 30;
const RANGE_NOT_SATISFIABLE: u16 = 416;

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

    pub(super) async fn get(
        self: Arc<Self>,
        path: Path,
        range: Range<u64>,
        mut buffer: Buffer,
    ) -> io::Result<Download> {
        // HTTP has no empty range, and servers parse positions as signed numbers.
        let requested = match range {
            _ if range.is_empty() => Some(GetRange::Bounded(0..1)),
            Range { start, end } if end >= i64::MAX as u64 => (start > 0).then_some(GetRange::Offset(start)),
            _ => Some(GetRange::Bounded(range.clone())),
        };
        let response = match self.api.get_opts(&path, GetOptions { range: requested, ..GetOptions::default() }).await {
            Ok(response) => response,
            Err(error) => return self.past_the_end(&path, range.start, io_error(error)).await,
        };
        let object_size = response.meta.size;
        let len = response.range.end - response.range.start;
        if len > MAX_DOWNLOAD_BYTES {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        buffer.fit(len as usize);
        let mut unfilled = buffer.as_mut();
        let mut pieces = response.into_stream();
        while let Some(piece) = pieces.try_next().await.map_err(io_error)? {
            unfilled.write_all(&piece)?;
        }
        if !unfilled.is_empty() {
            return Err(io::Error::other("the response is shorter than its range"));
        }
        Ok(Download { bytes: if range.is_empty() { Bytes::new() } else { buffer.freeze() }, object_size })
    }

    /// An empty download if the object ends by `start`, or else `error`. Not all stores report that case with its own status.
    async fn past_the_end(&self, path: &Path, start: u64, error: io::Error) -> io::Result<Download> {
        if Failure::of(&error).is_none_or(|failure| failure.status == Some(RANGE_NOT_SATISFIABLE))
            && let Ok(head) = self.api.get_opts(path, GetOptions { head: true, ..GetOptions::default() }).await
            && head.meta.size <= start
        {
            return Ok(Download { bytes: Bytes::new(), object_size: head.meta.size });
        }
        Err(error)
    }
}
