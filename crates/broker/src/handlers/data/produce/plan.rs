//! The state of Produce requests that are processed together, from validation to response.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use milena_acl::{OwnedAuthorized, kind};
use milena_log::VerificationGuard;
use milena_protocol::{ErrorCode, Uuid};

use super::records::{RejectedRecord, Rejection};
use milena_api::clients::BatchKind;
use milena_api::request_log::LoggedRequest;
use milena_replica::partition::{CommitTicket, Partition, TopicIdentity};

/// A plan with capacity for more parts than this is not reused.
const MAX_REUSED_PARTS: usize = 4096;

/// The requests and the outcome of each of their batches.
#[derive(Default)]
pub(super) struct Plan {
    /// In the order of their frames.
    pub requests: Vec<Request>,
    /// The topics of all requests, in order.
    pub topics: Vec<Topic>,
    /// In the order of their frames, and of their bytes in each frame.
    pub parts: Vec<ProducePart>,
    /// What the last append has decompressed and written, in items.
    pub append_cost: usize,
}

thread_local!(static KEPT: Cell<Option<Plan>> = const { Cell::new(None) });

impl Plan {
    /// An empty plan that reuses the allocations of this thread's previous one.
    pub(super) fn take() -> Self {
        KEPT.take().unwrap_or_default()
    }

    /// Clears the plan and keeps its allocations for reuse.
    pub(super) fn put_back(mut self) {
        if self.parts.capacity() <= MAX_REUSED_PARTS {
            self.clear();
            KEPT.set(Some(self));
        }
    }

    /// Removes all requests.
    pub(super) fn clear(&mut self) {
        self.requests.clear();
        self.topics.clear();
        self.parts.clear();
        self.append_cost = 0;
    }

    /// The bytes that the plan keeps when it is cleared.
    pub(super) fn capacity_bytes(&self) -> usize {
        self.requests.capacity() * size_of::<Request>()
            + self.topics.capacity() * size_of::<Topic>()
            + self.parts.capacity() * size_of::<ProducePart>()
    }

    /// Approximate memory use, in bytes.
    pub(super) fn size(&self) -> usize {
        let ids =
            self.requests.iter().map(|request| request.transactional_id.as_ref().map_or(0, |id| id.get().name().len()));
        let topics = self.topics.iter().map(|topic| size_of_val(topic) + topic.name.as_str().len());
        let parts = self.parts.iter().map(|part| {
            let rejected = part.rejected.iter().map(|record| size_of_val(record) + record.reason.len());
            size_of_val(part) + rejected.sum::<usize>()
        });
        ids.chain(topics).chain(parts).sum()
    }

    /// The topics of a request.
    pub(super) fn topics(&self, request: &Request) -> &[Topic] {
        &self.topics[request.topics.clone()]
    }

    /// The parts of a request.
    pub(super) fn parts(&self, request: &Request) -> &[ProducePart] {
        &self.parts[request.parts.clone()]
    }

    /// Whether the request's response is ready. With `is_late`, it no longer waits for followers.
    pub(super) fn poll_complete(&mut self, request: usize, is_late: bool) -> bool {
        // Every part is polled, also after an incomplete one, so that each records its outcome as soon as it has one.
        let mut is_complete = true;
        for part in &mut self.parts[self.requests[request].parts.clone()] {
            is_complete &= part.poll_complete(is_late);
        }
        is_complete
    }

    /// The partitions that the request's response is waiting for.
    pub(super) fn awaited(&self, request: usize) -> impl Iterator<Item = Arc<Partition>> {
        let parts = self.parts(&self.requests[request]).iter();
        parts.filter(|part| part.ticket.is_some()).filter_map(|part| part.partition.clone())
    }
}

/// One request.
pub(super) struct Request {
    /// Version of the request.
    pub version: i16,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The request's `acks`, not validated.
    pub acks: i16,
    /// How long acks=all waits for the followers.
    pub timeout: Duration,
    /// The throttle time of the response.
    pub throttle_ms: i32,
    /// Set if the request has transactional batches.
    pub transactional_id: Option<OwnedAuthorized<kind::TransactionalId>>,
    /// The request's topics, as positions in [`Plan::topics`].
    pub topics: Range<usize>,
    /// The request's batches, as positions in [`Plan::parts`].
    pub parts: Range<usize>,
    /// The entry in the request log.
    pub logged: Option<Arc<LoggedRequest>>,
}

/// A topic of a request.
pub(super) struct Topic {
    /// The topic's name.
    pub name: TopicName,
    /// The topic id from the request, or zero if the request uses names.
    pub id: Uuid,
    /// The topic's partitions, as positions in [`Plan::parts`].
    pub parts: Range<usize>,
    /// Index of the topic in the response. A repeated topic has the index of its first entry.
    pub response_index: usize,
}

/// The name of a topic in a request.
pub(super) enum TopicName {
    /// An existing topic.
    Known(Arc<TopicIdentity>),
    /// An unknown or denied topic, with the name from the request.
    Unknown(String),
}

impl TopicName {
    /// The name as a string.
    pub(super) fn as_str(&self) -> &str {
        match self {
            Self::Known(topic) => &topic.name,
            Self::Unknown(name) => name,
        }
    }
}

/// A batch for a partition, and its outcome.
pub(super) struct ProducePart {
    /// Index of the frame that contains the batch.
    pub frame: usize,
    /// Byte range of the batch in the frame.
    pub batch: Range<usize>,
    /// The number of its records, once its header is read.
    pub records: u32,
    /// How its producer has written it, from then on too.
    pub kind: Option<BatchKind>,
    /// The partition index.
    pub index: i32,
    /// The target partition, or `None` if it is unknown.
    pub partition: Option<Arc<Partition>>,
    /// Error code for the response.
    pub error: ErrorCode,
    /// Error message for the response.
    pub message: Option<&'static str>,
    /// The records that caused the error, if individual records did.
    pub rejected: Vec<RejectedRecord>,
    /// The log append time in ms, or -1.
    pub append_time: i64,
    /// First offset of the stored batch, or -1.
    pub base_offset: i64,
    /// Log start offset, or -1 if the request did not reach the log.
    pub log_start_offset: i64,
    /// Whether the request has acks=all.
    pub awaits_isr: bool,
    /// Whether the request has acks=1.
    pub awaits_leader: bool,
    /// Set while the batch is appended but may not be acknowledged yet.
    pub ticket: Option<CommitTicket>,
    /// The guard that the log requires to start a transaction in the partition.
    pub guard: Option<VerificationGuard>,
    /// Superseded by a later entry for the same partition in the same request, or forwarded to a successor. It is not
    /// written and not in the response.
    pub replaced: bool,
}

impl ProducePart {
    /// A batch that has not been validated yet.
    pub(super) fn new(frame: usize, batch: Range<usize>, index: i32, to: Result<Arc<Partition>, ErrorCode>) -> Self {
        let error = to.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
        Self {
            frame,
            batch,
            records: 0,
            kind: None,
            index,
            partition: to.ok(),
            error,
            message: None,
            rejected: Vec::new(),
            append_time: -1,
            base_offset: -1,
            log_start_offset: -1,
            awaits_isr: false,
            awaits_leader: false,
            ticket: None,
            guard: None,
            replaced: false,
        }
    }

    /// Whether the batch is acknowledged only once it is committed. Besides acks=all, that applies to acks=1 while the
    /// relay delays the records, because a planned change of the leader would lose them.
    #[inline]
    pub(super) fn awaits_commit(&self, partition: &Partition, ticket: CommitTicket) -> bool {
        self.awaits_isr || (self.awaits_leader && partition.relay().delays(ticket))
    }

    /// Whether the outcome is final. The part fails if it can no longer be committed, the worker never processed it, or
    /// it `is_late` for the followers. The timeout does not cover this broker's own fsync.
    pub(super) fn poll_complete(&mut self, is_late: bool) -> bool {
        if self.is_pending() {
            self.fail(ErrorCode::REQUEST_TIMED_OUT, None);
        }
        let Some((partition, ticket)) = self.partition.as_ref().zip(self.ticket) else { return true };

        let status = if self.awaits_commit(partition, ticket) {
            partition.commit_status(ticket)
        } else {
            partition.acknowledge(ticket)
        };
        match status {
            // The leader has written the records, so only the followers are late.
            None if is_late && partition.write_status(ticket).is_some() => {
                self.fail(ErrorCode::REQUEST_TIMED_OUT, None)
            }
            None => return false,
            // The records are committed, but the ISR has since shrunk below `min.insync.replicas`.
            Some(Ok(())) if self.awaits_isr && partition.check_min_isr().is_err() => {
                self.fail(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND, None);
            }
            Some(Ok(())) => {}
            Some(Err(error)) => {
                // A new leader epoch fails the ticket, but not the write if this broker has led ever since.
                if let Some(ticket) = partition.carry_over(ticket) {
                    self.ticket = Some(ticket);
                    return self.poll_complete(is_late);
                }

                self.base_offset = -1;
                self.append_time = -1;
                self.log_start_offset = -1;
                self.fail(error, None);
            }
        }

        self.ticket = None;
        true
    }

    /// Whether the batch is neither rejected nor superseded.
    pub(super) fn is_accepted(&self) -> bool {
        self.error == ErrorCode::NONE && !self.replaced
    }

    /// Whether the batch still has to be appended.
    pub(super) fn is_pending(&self) -> bool {
        self.is_accepted() && self.base_offset < 0
    }

    /// Equal for parts of the same partition; 0 for unknown ones.
    pub(super) fn partition_key(&self) -> usize {
        self.partition.as_ref().map_or(0, |partition| partition.sequence)
    }

    /// Rejects the batch. The first error wins.
    pub(super) fn fail(&mut self, error: ErrorCode, message: Option<&'static str>) {
        if self.error == ErrorCode::NONE {
            self.error = error;
            self.message = message;
        }
    }

    /// Rejects the batch because of its records.
    pub(super) fn reject(&mut self, rejection: Rejection) {
        let Rejection { error, message, records } = rejection;
        if error == ErrorCode::MESSAGE_TOO_LARGE {
            return self.fail(error, message);
        }

        self.fail_at_log(error);
        self.message = message;
        self.rejected = records;
    }

    /// Rejects the batch at the log level, so the response includes the log start offset.
    pub(super) fn fail_at_log(&mut self, error: ErrorCode) {
        self.fail(error, None);
        self.log_start_offset = self.partition.as_ref().map_or(-1, |partition| partition.log_start_offset().0);
    }
}
