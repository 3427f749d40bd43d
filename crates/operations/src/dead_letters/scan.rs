//! Returns all letters of a queue that match a filter.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use milena_client::TopicPartition;

use super::{Error, Original, Redrive, Report};
use crate::batches::StoredRecord;
use crate::filter::Filter;

/// Offsets of the queue that are still to be read.
pub struct Span {
    /// Their partition.
    pub at: TopicPartition,
    /// Up to its high watermark when the run began, so that a letter which fails again is left to the next run.
    pub offsets: Range<i64>,
}

impl Redrive {
    /// All offsets that the queue has now.
    pub async fn spans(&self) -> Result<Vec<Span>, Error> {
        let mut spans = Vec::new();
        for partition in &self.queue.partitions {
            let at = TopicPartition::new(Arc::clone(&self.queue.name), partition.index);
            spans.push(Span { offsets: self.access.offsets(&at).await?, at });
        }
        Ok(spans)
    }

    /// Returns the committed records that match as they are stored. `spans` keeps the offsets from an open transaction on.
    /// `on_progress` gets a number of offsets that were read, and the new reports.
    pub async fn send_matching(
        &mut self,
        spans: &mut [Span],
        filter: &Arc<Filter>,
        to: Option<&str>,
        on_progress: &mut dyn FnMut(u64, Vec<Report>),
    ) -> Result<(), Error> {
        for Span { at, offsets } in spans {
            while !offsets.is_empty() {
                let convert = self.selector(at.clone(), Arc::clone(filter));
                let chunk = self.access.read_committed(at, offsets.clone(), convert).await?;
                if chunk.next == offsets.start {
                    break;
                }

                for (offset, read) in chunk.items {
                    match read {
                        Ok(original) => self.add(original, to).await?,
                        Err(error) => self.fail((at.partition, offset), to.map(str::to_owned), error)?,
                    }
                    on_progress(offset.abs_diff(offsets.start), self.take_reports());
                    offsets.start = offset;
                }
                on_progress(chunk.next.abs_diff(offsets.start), Vec::new());
                offsets.start = chunk.next;
            }
        }

        self.flush().await?;
        on_progress(0, self.take_reports());
        Ok(())
    }

    /// Copies a record that matches, and adds its offset.
    fn selector(
        &self,
        at: TopicPartition,
        filter: Arc<Filter>,
    ) -> impl Fn(&StoredRecord<'_>) -> Option<(i64, Result<Original, Error>)> + Send + use<> {
        let memory = self.access.memory.clone();
        move |stored| {
            let [key, value] = [stored.record.key, stored.record.value].map(|part| part.map(Cow::Borrowed));
            let matches = filter.matches(key.as_slice(), value.as_slice(), stored.record.headers);
            matches.then(|| (stored.offset, Original::of(&at, stored, &memory)))
        }
    }
}
