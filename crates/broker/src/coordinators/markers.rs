//! Writes transaction markers. The thread that ends a transaction appends them to the partitions that this broker
//! leads, and queues the others for their leaders. Each partition's result goes to the coordinator, which does the retries.

mod peer;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use milena_coordinator::group::Groups;
use milena_coordinator::transaction::{Ended, Producer, Request, Transactions};
use milena_log::TxnMarker;
use milena_peers::sender::BrokerQueues;
use milena_protocol::{ErrorCode, Str};
use milena_records::{EndTransaction, TimestampType};
use milena_replica::partition::{AppendBatch, CommitListener, CommitTicket, Partition};
use milena_replica::replicas::Replicas;
use milena_types::BrokerId;

use super::coordinator::{Coordinator, CoordinatorEngine};
use super::shard::Shard;
use super::{CoordinatorResponse, Persister, Shared, marker_error};
use peer::PeerMarkers;

/// Writes the markers that end transactions.
pub(crate) struct MarkerWriter {
    shared: Arc<Shared>,
    replicas: Arc<Replicas>,
    groups: Arc<Coordinator<Groups>>,
    /// Its thread waits for the markers that a group coordinator has queued.
    persister: Arc<Persister>,
    /// The markers for other brokers.
    pub(super) queues: BrokerQueues<PeerMarkers>,
}

/// What became of a partition's marker at present.
enum Dispatch {
    /// It is committed, has failed, or is not needed.
    Finished(ErrorCode),
    Uncommitted(Arc<Partition>, CommitTicket),
    /// It waits for a group coordinator.
    Queued(MarkerAppend),
    Peer(BrokerId),
}

/// The append of a marker to a partition that this broker leads. Only a group coordinator may make it wait.
pub(crate) struct MarkerAppend {
    partition: Arc<Partition>,
    ticket: CoordinatorResponse<CommitTicket>,
}

impl MarkerAppend {
    /// Waits until the marker is in the log.
    ///
    /// # Errors
    /// The error code for the WriteTxnMarkers response.
    pub(crate) async fn get(self) -> Result<(Arc<Partition>, CommitTicket), ErrorCode> {
        match self.ticket.get().await {
            Ok(ticket) => Ok((self.partition, ticket)),
            // The shard has ended before the marker's turn.
            Err(ErrorCode::NOT_COORDINATOR) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(error) => Err(error),
        }
    }
}

impl MarkerWriter {
    pub(super) fn new(
        shared: Arc<Shared>,
        replicas: Arc<Replicas>,
        groups: Arc<Coordinator<Groups>>,
        persister: Arc<Persister>,
    ) -> Self {
        Self { shared, replicas, groups, persister, queues: BrokerQueues::new("txn-marker") }
    }

    /// Appends the marker that ends a transaction to a partition that this broker leads.
    ///
    /// # Errors
    /// The error code for the WriteTxnMarkers response.
    pub(crate) fn append(&self, topic: &str, partition: i32, marker: TxnMarker) -> Result<MarkerAppend, ErrorCode> {
        let topics = self.replicas.topics();
        let hosted = topics.by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        let to = hosted.leader(partition)?;
        let log_append_time = to.settings().records.timestamp_type == TimestampType::LogAppendTime;
        let marker = TxnMarker { log_append_time, ..marker };

        let ticket = if topic == Groups::TOPIC {
            let shard = self.groups.shard_at(partition).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
            shard.append_marker(&marker)
        } else {
            let appended = to.append_marker(&marker, None, self.shared.env.now_ms());
            CoordinatorResponse::Now(appended.map_err(|error| to.append_error(&error))?.map_err(marker_error))
        };
        Ok(MarkerAppend { partition: Arc::clone(to), ticket })
    }

    /// Starts writing a transaction's markers.
    pub(super) fn write(&self, shard: &Shard<Transactions>, ended: Ended) {
        let marker = TxnMarker {
            producer_id: ended.producer.id,
            producer_epoch: ended.producer.epoch,
            end: EndTransaction { committed: ended.committed, coordinator_epoch: shard.leader_epoch.0 },
            transaction_version: ended.version,
            log_append_time: false,
        };
        let transaction = EndingTransaction { shard: shard.weak(), id: ended.id, marker };
        let (mut finished, mut remote) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        let _appends = AppendBatch::begin();
        for (topic, index) in ended.partitions {
            match self.dispatch(&topic, index, marker) {
                Dispatch::Finished(error @ ErrorCode::TRANSACTION_COORDINATOR_FENCED) => {
                    return transaction.report([(topic.into(), index, error)]);
                }
                Dispatch::Finished(error) => finished.push((topic.into(), index, error)),
                Dispatch::Uncommitted(partition, ticket) => MarkerWait::start(transaction.clone(), &partition, ticket),
                Dispatch::Queued(append) => self.persister.spawn(transaction.clone().await_append(append)),
                Dispatch::Peer(leader) => remote.entry(leader).or_default().push((topic, index)),
            }
        }
        for (leader, partitions) in remote {
            self.queues.push(leader, PeerMarkers { transaction: transaction.clone(), partitions });
        }
        transaction.report(finished);
    }

    fn dispatch(&self, topic: &str, index: i32, marker: TxnMarker) -> Dispatch {
        let error = match self.append(topic, index, marker) {
            Ok(MarkerAppend { partition, ticket: CoordinatorResponse::Now(Ok(ticket)) }) => {
                return match partition.commit_status(ticket) {
                    Some(outcome) => Dispatch::Finished(outcome.err().unwrap_or(ErrorCode::NONE)),
                    None => Dispatch::Uncommitted(partition, ticket),
                };
            }
            Ok(MarkerAppend { ticket: CoordinatorResponse::Now(Err(error)), .. }) | Err(error) => error,
            Ok(queued) => return Dispatch::Queued(queued),
        };
        let image = self.shared.metadata.image();
        match image.topics().get(topic).and_then(|topic| topic.partition(index)).map(|partition| partition.leader) {
            // The topic was deleted.
            None if error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => Dispatch::Finished(ErrorCode::NONE),
            Some(Some(leader)) if leader != self.shared.metadata.node.id => Dispatch::Peer(leader),
            _ => Dispatch::Finished(error),
        }
    }
}

/// A transaction whose markers are being written, and its coordinator.
#[derive(Clone)]
struct EndingTransaction {
    shard: Weak<Shard<Transactions>>,
    id: Arc<str>,
    marker: TxnMarker,
}

impl EndingTransaction {
    /// Whether this broker is still the coordinator that decided the transaction. A successor sends its own markers.
    fn is_current(&self) -> bool {
        self.shard.upgrade().is_some_and(|shard| shard.is_current())
    }

    async fn await_append(self, append: MarkerAppend) {
        let index = append.partition.index;
        match append.get().await {
            Ok((partition, ticket)) => MarkerWait::start(self, &partition, ticket),
            Err(error) => self.report([(Groups::TOPIC.into(), index, error)]),
        }
    }

    /// Reports the results of markers to the coordinator.
    fn report<'p>(&self, results: impl IntoIterator<Item = (Str<'p>, i32, ErrorCode)>) {
        let Some(shard) = self.shard.upgrade() else { return };
        let (id, producer) = (&*self.id, Producer { id: self.marker.producer_id, epoch: self.marker.producer_epoch });
        let mut done = Vec::new();
        for (topic, index, error) in results {
            if is_final(error) {
                done.push((topic, index));
            } else {
                shard.request(Request::MarkersFailed { id, producer, partitions: &[(topic, index)], error });
            }
        }
        if !done.is_empty() {
            shard.request(Request::Marked { id, producer, partitions: &done });
        }
    }
}

/// Whether a partition with this result needs no further marker.
fn is_final(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::NONE
            // The partition has seen a newer producer epoch, so the transaction has ended there.
            | ErrorCode::INVALID_PRODUCER_EPOCH
            // The partition can't have transactional records.
            | ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT
            | ErrorCode::UNSUPPORTED_VERSION
    )
}

/// Reports a local marker when it is committed, or when it never will be.
struct MarkerWait {
    transaction: EndingTransaction,
    /// Weak, because the partition owns its listeners.
    partition: Weak<Partition>,
    ticket: CommitTicket,
    is_reported: AtomicBool,
}

impl MarkerWait {
    fn start(transaction: EndingTransaction, partition: &Arc<Partition>, ticket: CommitTicket) {
        let is_reported = AtomicBool::new(false);
        let wait = Arc::new(Self { transaction, partition: Arc::downgrade(partition), ticket, is_reported });
        partition.add_listener(Arc::<Self>::clone(&wait));
        wait.committed();
    }
}

impl CommitListener for MarkerWait {
    fn committed(&self) -> bool {
        let Some(partition) = self.partition.upgrade() else { return false };
        let Some(outcome) = partition.commit_status(self.ticket) else { return true };
        if !self.is_reported.swap(true, Ordering::Relaxed) {
            let error = outcome.err().unwrap_or(ErrorCode::NONE);
            self.transaction.report([(partition.topic.name.as_str().into(), partition.index, error)]);
        }
        false
    }
}

#[cfg(test)]
mod tests;
