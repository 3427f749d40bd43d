//! The metadata image as requests see it, with a cache of the responses that are the same for every client. They are
//! encoded on first use and dropped with the image.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use milena_metadata::{Image, Topic};
use milena_protocol::messages::ApiVersionsResponse;
use milena_protocol::{EncodeError, Message, Uuid};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

/// Limit on the encoded partitions cached per image, in bytes. Beyond it they are encoded for every response.
const MAX_ENCODED_BYTES: usize = 8 << 20;

/// An image that requests see.
#[derive(Default)]
pub struct Published {
    image: Image,
    /// The level of `kraft.version`, which is not part of the image.
    pub kraft_version: i16,
    /// See [`set_forecast`](Self::set_forecast).
    pub(super) forecast: ArcSwapOption<Published>,
    encoded: Mutex<Encoded>,
    /// The ApiVersions response body, by version.
    api_versions: [OnceLock<Box<[u8]>>; ApiVersionsResponse::MAX_VERSION as usize + 1],
}

/// The encoded partitions of topics in Metadata responses, by version and topic.
#[derive(Default)]
struct Encoded {
    topics: FxHashMap<(i16, Uuid), Vec<AtListener>>,
    bytes: usize,
}

/// A listener's name and the encoded partitions for it.
type AtListener = (Arc<str>, Arc<[u8]>);

impl Published {
    /// An image without cached responses.
    pub fn new(image: Image, kraft_version: i16) -> Self {
        Self { image, kraft_version, ..Self::default() }
    }

    /// Sets a copy of this image that has the successors of this broker, for elections that the controller has
    /// committed and this broker has yet to read. It only [directs clients](super::MetadataCache::routing_image).
    pub fn set_forecast(&self, image: Image) {
        self.forecast.store(Some(Arc::new(Self::new(image, self.kraft_version))));
    }

    /// The encoded partitions of a topic in this image, for one listener and version. Calls `encode` on a cache miss.
    ///
    /// # Errors
    /// The errors of `encode`.
    pub fn encoded_partitions(
        &self,
        topic: &Topic,
        listener: &Arc<str>,
        version: i16,
        encode: impl FnOnce() -> Result<Arc<[u8]>, EncodeError>,
    ) -> Result<Arc<[u8]>, EncodeError> {
        let key = (version, topic.id);
        let known = |encoded: &Encoded| {
            let mut known = encoded.topics.get(&key)?.iter();
            known.find(|(name, _)| name == listener).map(|(_, bytes)| Arc::clone(bytes))
        };
        if let Some(bytes) = known(&self.encoded.lock()) {
            return Ok(bytes);
        }
        let bytes = encode()?;
        let mut encoded = self.encoded.lock();
        if known(&encoded).is_none() && encoded.bytes + bytes.len() <= MAX_ENCODED_BYTES {
            encoded.bytes += bytes.len();
            encoded.topics.entry(key).or_default().push((Arc::clone(listener), Arc::clone(&bytes)));
        }
        Ok(bytes)
    }

    /// The ApiVersions response body for a supported version. Calls `encode` on a cache miss.
    ///
    /// # Errors
    /// The errors of `encode`.
    pub fn encoded_api_versions(
        &self,
        version: i16,
        encode: impl FnOnce() -> Result<Box<[u8]>, EncodeError>,
    ) -> Result<&[u8], EncodeError> {
        let kept = &self.api_versions[version as usize];
        match kept.get() {
            Some(bytes) => Ok(bytes),
            None => encode().map(|bytes| &**kept.get_or_init(|| bytes)),
        }
    }
}

impl Deref for Published {
    type Target = Image;

    #[inline]
    fn deref(&self) -> &Image {
        &self.image
    }
}
