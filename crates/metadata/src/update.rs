//! What a broker receives from the metadata log.

use crate::loader::Loaded;

/// One committed change of the cluster's metadata. A broker applies them in log order.
pub struct Update {
    /// The new image, and its difference from the previous one.
    pub loaded: Loaded,
    /// The level of `kraft.version`, which is in the Raft log but not in the image.
    pub kraft_version: i16,
}
