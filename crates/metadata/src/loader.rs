//! Turns batches of the metadata log into images. No image is published during a metadata transaction, and an abort
//! discards the transaction's records.

use milena_protocol::MetadataRecord;
use milena_types::Offset;

use crate::delta::Delta;
use crate::error::ReplayError;
use crate::image::{Image, Provenance};
use crate::replay::ImageBuilder;

/// A newly published image and its delta.
#[derive(Clone, Debug, PartialEq)]
pub struct Loaded {
    /// The new image.
    pub image: Image,
    /// The changes since the previous image.
    pub delta: Delta,
}

/// Replays the metadata log batch by batch.
#[derive(Debug)]
pub struct Loader {
    image: Image,
    /// Records of an open transaction, already replayed.
    transaction: Option<ImageBuilder>,
}

impl Loader {
    /// A loader that continues after `image`.
    pub fn new(image: Image) -> Self {
        Self { image, transaction: None }
    }

    /// The last published image.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Whether a transaction has begun and neither ended nor been aborted.
    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// Replays one batch whose first record is at `base_offset` and whose last is at `provenance`. Returns the
    /// published images in order: none while a transaction stays open, and an extra one when a transaction begins after
    /// other records.
    ///
    /// # Errors
    /// [`ReplayError`]; the loader must not be used further.
    ///
    /// # Panics
    /// If the image already contains the whole batch. Batches must be replayed in log order.
    pub fn load<'a, 'r: 'a>(
        &mut self,
        base_offset: Offset,
        records: impl IntoIterator<Item = &'a MetadataRecord<'r>>,
        provenance: Provenance,
    ) -> Result<Vec<Loaded>, ReplayError> {
        let (last, next) = (provenance.last_contained_offset, self.image.provenance().end_offset());
        assert!(
            last >= Some(next),
            "a batch that ends at offset {last:?} is replayed into an image that ends at {next}"
        );
        let mut published = Vec::new();
        let mut open = self.transaction.is_some();
        let mut builder = self.transaction.take().unwrap_or_else(|| ImageBuilder::new(&self.image));
        for (offset, record) in (base_offset.0..).map(Offset).zip(records) {
            let wrong = |found, expected| Err(ReplayError::Transaction { offset, found, expected });
            match record {
                MetadataRecord::BeginTransaction(_) if open => {
                    return wrong("BeginTransactionRecord", "a transaction is already open");
                }
                MetadataRecord::BeginTransaction(_) => {
                    if offset > base_offset {
                        let before = Provenance { last_contained_offset: Some(offset - 1), ..provenance };
                        published.push(self.publish(builder, before)?);
                    }
                    builder = ImageBuilder::new(&self.image);
                    open = true;
                }
                MetadataRecord::EndTransaction(_) if open => open = false,
                MetadataRecord::EndTransaction(_) => return wrong("EndTransactionRecord", "no transaction is open"),
                MetadataRecord::AbortTransaction(_) if open => {
                    builder = ImageBuilder::new(&self.image);
                    open = false;
                }
                MetadataRecord::AbortTransaction(_) => {
                    return wrong("AbortTransactionRecord", "no transaction is open");
                }
                record => builder.replay(record)?,
            }
        }
        if open {
            self.transaction = Some(builder);
        } else {
            published.push(self.publish(builder, provenance)?);
        }
        Ok(published)
    }

    fn publish(&mut self, builder: ImageBuilder, provenance: Provenance) -> Result<Loaded, ReplayError> {
        let (image, delta) = builder.finish(provenance)?;
        self.image = image.clone();
        Ok(Loaded { image, delta })
    }
}
