//! The metadata that a replica has before it has reached its quorum.

use milena_metadata::{Image, Loader};
use milena_records::batches;

use super::MetadataLog;
use crate::batches::MAX_BATCH_BYTES;
use crate::bootstrap;
use crate::loader::MetadataLoader;

impl MetadataLog {
    /// The image at the end of a log that was just opened, or that of the bootstrap records in a new cluster. It may
    /// include records that will never be committed. It ends before a batch that is damaged or cannot be loaded.
    pub fn unconfirmed_image(&self) -> Image {
        let image = self.load_unconfirmed().images.image().clone();
        if image.features().has_metadata_version() {
            return image;
        }
        bootstrap::image(&self.bootstrap).unwrap_or(image)
    }

    pub(super) fn load_unconfirmed(&self) -> MetadataLoader {
        let (images, position) = (Loader::new(self.image().clone()), self.loader.position);
        let (mut loader, end) = (MetadataLoader { images, position, ..MetadataLoader::new() }, self.end_offset());
        while loader.position.end_offset < end {
            let start = loader.position.end_offset;
            let Ok(bytes) = self.raft.log().read_until_damage(start, MAX_BATCH_BYTES, true) else { break };
            let is_loaded = batches(&bytes).map_while(Result::ok).all(|batch| loader.load(&self.dir, &batch).is_ok());
            if !is_loaded || loader.position.end_offset == start {
                break;
            }
        }
        loader
    }
}
