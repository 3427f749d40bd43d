//! The state that every request handler reads, and the records it returns with its response.

use milena_config::BrokerConfig;
use milena_metadata::Image;
use milena_protocol::MetadataRecord;

/// Records to append to the metadata log in one batch, in this order. Each is written in the record version that the
/// image's metadata version requires, and sets only fields of that version.
pub type Records = Vec<MetadataRecord<'static>>;

/// The state that a request is handled against.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The cluster metadata, including the records of all earlier requests.
    pub image: &'a Image,
    /// The level of `kraft.version`, which is not part of the image.
    pub kraft_version: i16,
    /// This node's config, including dynamic settings. Supplies topic defaults, group limits and enabled operations.
    pub config: &'a BrokerConfig,
}
