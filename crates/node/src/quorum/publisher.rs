//! Sends committed metadata to this node's broker.

use std::future::pending;
use std::sync::Arc;

use milena_broker::LogProgress;
use milena_metadata::{Delta, Image, Loaded, Update};
use milena_quorum::MetadataLog;
use tokio::sync::mpsc;

/// Limit on committed changes that the broker has not received yet.
const MAX_QUEUED_UPDATES: usize = 64;

pub(super) struct Publisher {
    /// `None` once the node has no broker.
    sender: Option<mpsc::Sender<Update>>,
    /// `None` until the first update is sent.
    last_sent: Option<Image>,
    /// The newest change, if the queue was full. Its delta does not cover the changes that it has replaced.
    backlog: Option<Update>,
    pub(super) progress: Arc<LogProgress>,
}

impl Publisher {
    pub(super) fn new() -> (Self, mpsc::Receiver<Update>) {
        let (sender, updates) = mpsc::channel(MAX_QUEUED_UPDATES);
        (Self { sender: Some(sender), last_sent: None, backlog: None, progress: Arc::default() }, updates)
    }

    /// Sends the whole image, if the log has caught up.
    pub(super) fn start(&mut self, log: &MetadataLog) {
        if log.has_caught_up() {
            self.progress.set_deleted_topics(log.deleted_topics().clone());
            let loaded = Loaded { image: log.image().clone(), delta: Delta::default() };
            self.send_or_merge(Update { loaded, kraft_version: log.kraft_version() });
        }
    }

    /// A single node waits for space in the queue. Any other must keep up with its quorum and serve the other brokers,
    /// also while its own broker opens its logs or is stalled.
    pub(super) async fn publish(&mut self, log: &MetadataLog, updates: Vec<Update>) {
        if self.last_sent.is_none() {
            return self.start(log);
        }
        let is_single = || log.is_only_voter() && log.image().cluster().brokers().count() <= 1;
        for update in updates {
            if let Some(sender) = self.sender.as_ref().filter(|_| is_single()) {
                drop(sender.reserve().await);
            }
            self.send_or_merge(update);
        }
    }

    fn send_or_merge(&mut self, mut update: Update) {
        let Some(sender) = &self.sender else { return };
        self.progress.set_image(update.loaded.image.clone());
        match sender.try_reserve() {
            Ok(permit) => {
                let image = &update.loaded.image;
                let before = self.last_sent.replace(image.clone());
                if let (Some(_), Some(before)) = (self.backlog.take(), before) {
                    update.loaded.delta = Delta::between(&before, image);
                }
                return permit.send(update);
            }
            Err(mpsc::error::TrySendError::Full(())) => return self.backlog = Some(update),
            Err(mpsc::error::TrySendError::Closed(())) => {}
        }
        self.close();
    }

    /// Waits until there is a backlog and space for it, and sends it.
    pub(super) async fn send_backlog(&mut self) {
        let (Some(sender), Some(Update { loaded, kraft_version })) = (&self.sender, &self.backlog) else {
            return pending().await;
        };
        drop(sender.reserve().await);
        self.send_or_merge(Update { loaded: loaded.clone(), kraft_version: *kraft_version });
    }

    /// Discards all further changes.
    pub(super) fn close(&mut self) {
        (self.sender, self.last_sent, self.backlog) = (None, None, None);
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::MetadataRecord;
    use milena_protocol::Uuid;
    use milena_protocol::messages::{RemoveTopicRecord, TopicRecord};

    use super::*;

    #[test]
    fn changes_that_find_the_queue_full_are_merged_into_one() {
        let (mut publisher, mut updates) = Publisher::new();
        let (mut image, id) = (Image::default(), |n: usize| Uuid::from_bytes([n as u8; 16]));
        let create = |n: usize| MetadataRecord::from(TopicRecord { name: n.to_string().into(), topic_id: id(n) });
        let remove = |n| MetadataRecord::from(RemoveTopicRecord { topic_id: id(n) });
        for record in (1..=MAX_QUEUED_UPDATES).chain([100, 101]).map(create).chain([1, 100].map(remove)) {
            let (next, delta) = image.apply([&record]).unwrap();
            image = next;
            publisher.send_or_merge(Update { loaded: Loaded { image: image.clone(), delta }, kraft_version: 0 });
        }
        assert_eq!(std::iter::from_fn(|| updates.try_recv().ok()).count(), MAX_QUEUED_UPDATES);
        milena_runtime::block_on(|| publisher.send_backlog());
        let Loaded { image: published, delta } = updates.try_recv().unwrap().loaded;
        assert_eq!((published, delta.topics.created), (image, [id(101)].into()));
        assert_eq!(delta.topics.deleted.into_keys().collect::<Vec<_>>(), [id(1)]);
        assert!(updates.is_empty() && publisher.backlog.is_none());
    }
}
