//! Appends the batches of Produce requests that are processed together. Records are validated before the partition lock
//! is taken, and each partition gets one write.

use std::sync::Arc;

use milena_log::{Appended, ProducerAppendError, VerificationGuard};
use milena_protocol::reuse::Reused;
use milena_protocol::{ErrorCode, reused};
use milena_replica::partition::{
    AppendBatch, AppendError, CommitTicket, Drain, Partition, decompression_share, may_append_inline,
};

use super::plan::{Plan, ProducePart};
use super::records::{self, Accepted, Rejection, ValidationBudget, Validator};
use super::schemas::RegistryView;
use super::trace::AppendTrace;
use super::{cost, mirror};

/// Limit on the partitions that a reactor writes to for requests processed together. Each takes a system call.
const MAX_INLINE_WRITES: usize = 256;

const DISK_FULL: &str = "The leader's disk is full: it has no free space above milena.log.min.free.bytes. Writes resume when space is freed";

/// A batch that is about to be appended.
struct Due<'f> {
    /// The batch's position in [`Plan::parts`].
    part: usize,
    received: &'f mut [u8],
    /// Set once its records are found valid.
    accepted: Accepted,
}

impl Due<'_> {
    /// See [`Accepted::stored`].
    fn stored(&mut self, append_time: Option<i64>) -> &mut [u8] {
        self.accepted.stored(self.received, append_time)
    }
}

/// Appends the pending batches and records their offsets. Returns false if that exceeds `budget` or has to wait for
/// the `registry`, in which case the last batches of some partitions are still pending.
pub(super) fn append(
    frames: &mut [&mut [u8]],
    plan: &mut Plan,
    budget: ValidationBudget,
    now_ms: i64,
    registry: &mut RegistryView<'_>,
) -> bool {
    let parts = &mut plan.parts;
    let Some(first) = parts.iter().find(|part| part.is_pending()).map(|part| part.frame) else { return true };

    // A worker takes one request at a time, because it rejects what exceeds its budget. Whether a batch is
    // rejected must not depend on which requests arrived together.
    let is_due = |part: &ProducePart| part.is_pending() && (budget == ValidationBudget::Short || part.frame == first);
    let received = frames[first].len();
    let mut due = due_batches(frames, parts, is_due);
    // The batches of a partition become neighbours, and stay in the order of their requests.
    due.sort_unstable_by_key(|batch| (parts[batch.part].partition_key(), batch.part));

    let _appends = AppendBatch::begin();
    plan.append_cost = Validator::with(|validator| {
        validator.begin(budget, received, parts.iter().map(|part| part.rejected.len()).sum());

        let mut rest = &mut due[..];
        let mut writes = 0;
        let max_writes = if budget == ValidationBudget::Short { MAX_INLINE_WRITES } else { usize::MAX };
        while let [first, others @ ..] = rest
            && writes < max_writes
        {
            writes += 1;
            let key = parts[first.part].partition_key();
            let len = 1 + others.iter().take_while(|batch| parts[batch.part].partition_key() == key).count();
            let (group, after) = rest.split_at_mut(len);
            append_group(group, parts, now_ms, validator, registry);

            if budget == ValidationBudget::Long {
                // The recompressed batches of a request would add up.
                group.iter_mut().for_each(|batch| batch.accepted.rebuilt = None);
            }
            if group.iter().any(|batch| parts[batch.part].is_pending()) {
                break;
            }
            rest = after;
        }
        writes * cost::WRITE_ITEMS + validator.produced() as usize / cost::BYTES_PER_ITEM
    });

    !parts.iter().any(ProducePart::is_pending)
}

/// The batches of the parts that are due: disjoint pieces of the frames, in the order of the parts.
fn due_batches<'f>(
    frames: &'f mut [&mut [u8]],
    parts: &[ProducePart],
    is_due: impl Fn(&ProducePart) -> bool,
) -> Reused<Due<'f>> {
    let mut due = reused!(Due<'static>);
    let mut next = 0;

    for (number, frame) in frames.iter_mut().enumerate() {
        let mut rest = &mut **frame;
        let mut rest_start = 0;
        while let Some(part) = parts.get(next).filter(|part| part.frame == number) {
            if is_due(part) {
                let (before, after) = rest.split_at_mut(part.batch.end - rest_start);
                due.push(Due {
                    part: next,
                    received: &mut before[part.batch.start - rest_start..],
                    accepted: Accepted::default(),
                });
                rest = after;
                rest_start = part.batch.end;
            }
            next += 1;
        }
    }
    due
}

/// Appends the batches of one partition. They stay pending for a worker if that would read from the disk.
fn append_group(
    group: &mut [Due<'_>],
    parts: &mut [ProducePart],
    now_ms: i64,
    validator: &mut Validator,
    registry: &mut RegistryView<'_>,
) {
    let Some(partition) = parts[group[0].part].partition.clone() else { return };
    if validator.is_on_reactor() && !may_append_inline(&partition, now_ms) {
        return;
    }

    let good = check_records(group, &partition, parts, now_ms, validator, registry);
    if good.is_empty() {
        return;
    }

    if good.iter().any(|batch| !parts[batch.part].awaits_isr && !parts[batch.part].awaits_leader) {
        Drain::note_acks_0(&partition);
    }

    // The append time is taken under a guard that lasts until the write, so that the log's timestamps stay in
    // order.
    let has_append_time = good.iter().any(|batch| batch.accepted.append_time.is_some());
    let (stamping, append_time) = has_append_time.then(|| partition.append_time()).unzip();
    let appended = if let [only] = good {
        let guard = parts[only.part].guard;
        write(&partition, &mut [only.stored(append_time)], &[guard], now_ms)
    } else {
        let guards = reused!(Option<VerificationGuard>).with(good.iter().map(|batch| parts[batch.part].guard));
        let mut stored = reused!(&'static mut [u8]).with(good.iter_mut().map(|batch| batch.stored(append_time)));
        write(&partition, &mut stored, &guards, now_ms)
    };
    drop(stamping);

    match appended {
        Ok((appended, ticket)) => {
            record_appended(good, parts, &partition, ticket);
            for (index, why) in appended.rejected {
                record_unwritten(&mut parts[good[index].part], why);
            }
        }
        Err(error) => record_failure(good, parts, &partition, &error),
    }
}

/// Records the offsets of an append. A part gets the ticket if it cannot be acknowledged yet.
#[inline]
fn record_appended(batches: &mut [Due<'_>], parts: &mut [ProducePart], partition: &Partition, ticket: CommitTicket) {
    let is_committed = partition.commit_status(ticket) == Some(Ok(()));
    // `acknowledge` notes that a producer relies on uncommitted records, so it runs only for a part that needs it.
    let mut is_acknowledged = None;

    for batch in batches {
        let part = &mut parts[batch.part];
        part.base_offset = base_offset(batch.stored(None));
        part.append_time = batch.accepted.append_time.unwrap_or(-1);
        part.log_start_offset = partition.log_start_offset().0;

        let is_done = is_committed
            || (!part.awaits_commit(partition, ticket)
                && *is_acknowledged.get_or_insert_with(|| partition.acknowledge(ticket) == Some(Ok(()))));
        part.ticket = (!is_done).then_some(ticket);
    }
}

/// Fails all batches of a failed append, because none of them is in the log.
fn record_failure(batches: &[Due<'_>], parts: &mut [ProducePart], partition: &Partition, error: &AppendError) {
    let message = matches!(error, AppendError::Log(error) if error.is_disk_full()).then_some(DISK_FULL);
    for batch in batches {
        let part = &mut parts[batch.part];
        match error {
            AppendError::ReadOnly => mirror::reject(part, partition),
            _ => part.fail(partition.append_error(error), message),
        }
    }
}

/// Writes batches to the log, and traces that.
fn write(
    partition: &Arc<Partition>,
    batches: &mut [&mut [u8]],
    guards: &[Option<VerificationGuard>],
    now_ms: i64,
) -> Result<(Appended, CommitTicket), AppendError> {
    let trace = AppendTrace::begin(partition, batches);
    let appended = partition.append_as_leader(batches, guards, now_ms);
    if let (Some(trace), Ok((appended, _))) = (trace, &appended) {
        trace.end(partition, batches, appended);
    }
    appended
}

/// Records why the producer state kept a batch out of the log. A duplicate gets the offset and timestamp of its
/// original append.
fn record_unwritten(part: &mut ProducePart, why: ProducerAppendError) {
    (part.base_offset, part.append_time) = match why {
        ProducerAppendError::Duplicate { first_offset, timestamp } => (first_offset.0, timestamp),
        _ => (-1, -1),
    };

    match why {
        // A duplicate keeps its ticket, because the original may not be committed yet.
        ProducerAppendError::Duplicate { .. } => return,
        ProducerAppendError::OutOfOrderSequence => part.fail_at_log(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
        ProducerAppendError::InvalidProducerEpoch => part.fail_at_log(ErrorCode::INVALID_PRODUCER_EPOCH),
        ProducerAppendError::InvalidTransactionState => part.fail_at_log(ErrorCode::INVALID_TXN_STATE),
        ProducerAppendError::CoordinatorFenced => part.fail_at_log(ErrorCode::TRANSACTION_COORDINATOR_FENCED),
    }
    part.ticket = None;
}

/// Validates the records of one partition's batches. Moves the accepted ones to the front, in order, and returns them.
fn check_records<'g, 'f>(
    group: &'g mut [Due<'f>],
    partition: &Partition,
    parts: &mut [ProducePart],
    now_ms: i64,
    validator: &mut Validator,
    registry: &mut RegistryView<'_>,
) -> &'g mut [Due<'f>] {
    let settings = partition.settings();
    let mut good = 0;
    for at in 0..group.len() {
        let part = &mut parts[group[at].part];
        let bytes = &mut *group[at].received;
        let accepted = validator.within(decompression_share(partition), |validator| {
            records::accept(bytes, &settings.records, now_ms, validator, registry)
        });

        match accepted {
            // Reject it here, because the log would also fail the other requests' batches in the same append.
            Ok(accepted) if accepted.rebuilt.as_deref().unwrap_or(bytes).len() as u64 > settings.log.segment_bytes => {
                part.fail(ErrorCode::RECORD_LIST_TOO_LARGE, None);
            }
            Ok(accepted) => {
                group[at].accepted = accepted;
                group.swap(good, at);
                good += 1;
            }
            // This batch stays pending for a worker. So do the later ones, which must not overtake it.
            Err(rejection) if rejection == Rejection::DEFERRED || validator.is_budget_exhausted(&rejection) => break,
            Err(rejection) => part.reject(rejection),
        }
    }
    &mut group[..good]
}

/// The base offset that the append assigned to a batch.
fn base_offset(batch: &[u8]) -> i64 {
    batch.first_chunk().map_or(-1, |bytes| i64::from_be_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use milena_records::{BatchBuilder, Compression};

    use super::super::plan::ProducePart;
    use super::*;
    use milena_replica::testing::partitions as test_partitions;

    #[test]
    fn the_append_time_is_that_of_the_append_and_not_of_the_arrival() {
        let replicas = test_partitions::topic(&[&[]]);
        let partition = replicas.topics().by_name("t").unwrap().leader(0).unwrap().clone();
        partition.set_settings(test_partitions::settings(&[("message.timestamp.type", "LogAppendTime")]));
        let mut builder = BatchBuilder::new();
        builder.push(0, None, Some(b"value"), &[]);
        let (mut frame, mut plan, arrival) = (builder.build().unwrap(), Plan::default(), 7);
        plan.parts.push(ProducePart::new(0, 0..frame.len(), 0, Ok(partition)));
        append(&mut [&mut frame], &mut plan, ValidationBudget::Long, arrival, &mut RegistryView::default());
        let stored = milena_records::Batch::parse(&frame).unwrap();
        assert!(stored.max_timestamp() > arrival && stored.verify_crc().is_ok());
        assert_eq!(plan.parts[0].append_time, stored.max_timestamp());
    }

    #[test]
    fn a_worker_continues_in_order_when_the_reactors_budget_is_used_up() {
        let replicas = test_partitions::topic(&[&[]]);
        let partition = replicas.topics().by_name("t").unwrap().leader(0).unwrap().clone();
        let mut plan = Plan::default();
        let mut frames = [1, 17 << 20, 1].map(|len| {
            let mut builder = BatchBuilder::new().compression(Compression::Zstd, 1);
            builder.push(0, None, Some(&vec![0; len]), &[]);
            let frame = builder.build().unwrap();
            plan.parts.push(ProducePart::new(plan.parts.len(), 0..frame.len(), 0, Ok(partition.clone())));
            frame
        });
        for (budget, is_done, offsets) in [
            (ValidationBudget::Short, false, [0, -1, -1]),
            (ValidationBudget::Long, false, [0, 1, -1]),
            (ValidationBudget::Long, true, [0, 1, 2]),
        ] {
            assert_eq!(
                append(
                    &mut frames.each_mut().map(Vec::as_mut_slice),
                    &mut plan,
                    budget,
                    0,
                    &mut RegistryView::default()
                ),
                is_done
            );
            let outcomes: Vec<_> = plan.parts.iter().map(|part| (part.error, part.base_offset)).collect();
            assert_eq!(outcomes, offsets.map(|offset| (ErrorCode::NONE, offset)));
        }
    }

    #[test]
    fn a_reactor_leaves_an_append_to_an_evicted_page_to_a_worker() {
        let disk = Arc::new(milena_io::SimDisk::new(0));
        let replicas = test_partitions::topic_on(&disk, &[&[&[1]]]);
        let partition = replicas.topics().by_name("t").unwrap().leader(0).unwrap().clone();
        let mut builder = BatchBuilder::new();
        builder.push(0, None, Some(b"value"), &[]);
        let (mut frame, mut plan) = (builder.build().unwrap(), Plan::default());
        plan.parts.push(ProducePart::new(0, 0..frame.len(), 0, Ok(partition)));
        disk.evict();

        let is_done = [ValidationBudget::Short, ValidationBudget::Long]
            .map(|budget| append(&mut [&mut frame], &mut plan, budget, 60_000, &mut RegistryView::default()));

        assert_eq!((is_done, plan.parts[0].error), ([false, true], ErrorCode::NONE));
    }

    #[test]
    fn a_reactor_stops_at_its_limit_of_writes_and_charges_them_with_the_decompressed_bytes() {
        let replicas = test_partitions::topic(&vec![&[][..]; MAX_INLINE_WRITES + 1]);
        let mut builder = BatchBuilder::new().compression(Compression::Zstd, 1);
        builder.push(0, None, Some(&[0; 4 * cost::BYTES_PER_ITEM]), &[]);
        let mut frames = vec![builder.build().unwrap(); MAX_INLINE_WRITES + 1];
        let mut plan = Plan::default();
        for (index, frame) in (0..).zip(&frames) {
            let partition = replicas.topics().by_name("t").unwrap().leader(index).unwrap().clone();
            plan.parts.push(ProducePart::new(plan.parts.len(), 0..frame.len(), index, Ok(partition)));
        }

        let mut frames = Vec::from_iter(frames.iter_mut().map(Vec::as_mut_slice));
        assert!(!append(&mut frames, &mut plan, ValidationBudget::Short, 0, &mut RegistryView::default()));
        assert_eq!(plan.parts.iter().filter(|part| part.is_pending()).count(), 1);
        assert!(plan.append_cost >= MAX_INLINE_WRITES * (cost::WRITE_ITEMS + 4), "{}", plan.append_cost);
    }

    #[test]
    fn a_rejected_batch_leaves_the_others_of_each_partition_in_order() {
        let replicas = test_partitions::topic(&[&[], &[]]);
        let mut plan = Plan::default();
        let batches = [(1, true), (0, false), (0, true), (1, false), (0, true), (1, true)];
        let mut frames = batches.map(|(index, has_key)| {
            let partition = replicas.topics().by_name("t").unwrap().leader(index).unwrap().clone();
            partition.set_settings(test_partitions::settings(&[("cleanup.policy", "compact")]));
            let mut builder = BatchBuilder::new();
            builder.push(0, has_key.then_some(&b"key"[..]), Some(b"value"), &[]);
            let frame = builder.build().unwrap();
            plan.parts.push(ProducePart::new(plan.parts.len(), 0..frame.len(), index, Ok(partition)));
            frame
        });
        assert!(append(
            &mut frames.each_mut().map(Vec::as_mut_slice),
            &mut plan,
            ValidationBudget::Short,
            0,
            &mut RegistryView::default()
        ));
        assert_eq!(plan.parts.iter().map(|part| part.base_offset).collect::<Vec<_>>(), [0, -1, 0, -1, 1, 1]);
    }

    #[test]
    fn a_partition_that_was_deleted_between_check_and_append_is_unknown() {
        let replicas = test_partitions::topic(&[&[]]);
        let partition = replicas.topics().by_name("t").unwrap().leader(0).unwrap().clone();
        let mut builder = BatchBuilder::new();
        builder.push(0, None, Some(b"value"), &[]);
        let mut frame = builder.build().unwrap();
        let mut plan = Plan::default();
        plan.parts.push(ProducePart::new(0, 0..frame.len(), 0, Ok(partition.clone())));
        partition.retire();
        append(&mut [&mut frame], &mut plan, ValidationBudget::Short, 0, &mut RegistryView::default());
        assert_eq!(plan.parts[0].error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }
}
