//! Appends the batches of Produce requests that are processed together. Records are validated before the partition lock
//! is taken, and each partition gets one write.

use milena_log::{ProducerAppendError, VerificationGuard};
use milena_protocol::reuse::Reused;
use milena_protocol::{ErrorCode, reused};
use milena_replica::settings::PartitionSettings;

use super::plan::{Plan, ProducePart};
use super::records::{self, Accepted, ValidationBudget, Validator};
use super::trace::AppendTrace;

/// Appends the pending batches and records their offsets. Returns false if that exceeds `budget`, in which
/// case the last batches of some partitions are still pending.
pub(super) fn append(frames: &mut [&mut [u8]], plan: &mut Plan, budget: ValidationBudget, now_ms: i64) -> bool {
    let parts = &mut plan.parts;
    // Whether a batch is rejected must not depend on which requests arrived together.
    let Some(first) = parts.iter().find(|part| part.is_pending()).map(|part| part.frame) else { return true };
    let is_due = |part: &ProducePart| part.is_pending() && (budget == ValidationBudget::Short || part.frame == first);
    let due = parts.iter().enumerate().filter(|(_, part)| is_due(part));
    let mut order = reused!(usize).with(due.map(|(at, _)| at));
    order.sort_unstable_by_key(|&at| (parts[at].partition_key(), at));
    let received = frames[first].len();
    let mut batches = batch_slices(frames, parts);
    Validator::with(|validator| {
        validator.begin(budget, received, parts.iter().map(|part| part.rejected.len()).sum());
        let mut rest = &order[..];
        while let Some(&first) = rest.first() {
            let key = parts[first].partition_key();
            let len = rest.iter().take_while(|&&at| parts[at].partition_key() == key).count();
            let (group, after) = rest.split_at(len);
            append_group(group, parts, &mut batches, now_ms, validator);
            if group.iter().any(|&at| parts[at].is_pending()) {
                break;
            }
            rest = after;
        }
    });
    !parts.iter().any(ProducePart::is_pending)
}

/// The bytes of each part's batch: disjoint pieces of the frames, in the order of the parts.
fn batch_slices<'f>(frames: &'f mut [&mut [u8]], parts: &[ProducePart]) -> Reused<Option<&'f mut [u8]>> {
    let mut slices = reused!(Option<&'static mut [u8]>);
    let mut parts = parts.iter().peekable();
    for (number, frame) in frames.iter_mut().enumerate() {
        let (mut rest, mut at) = (&mut **frame, 0);
        while let Some(part) = parts.next_if(|part| part.frame == number) {
            if part.batch.is_empty() {
                slices.push(None);
                continue;
            }
            let (before, after) = rest.split_at_mut(part.batch.end - at);
            slices.push(Some(&mut before[part.batch.start - at..]));
            (rest, at) = (after, part.batch.end);
        }
    }
    slices
}

/// Appends the batches of one partition.
fn append_group(
    group: &[usize],
    parts: &mut [ProducePart],
    batches: &mut [Option<&mut [u8]>],
    now_ms: i64,
    validator: &mut Validator,
) {
    let Some(partition) = parts[group[0]].partition.clone() else { return };
    let mut good = check_records(group, &partition.settings(), parts, batches, now_ms, validator);
    if good.is_empty() {
        return;
    }
    let guards = reused!(Option<VerificationGuard>).with(good.iter().map(|(at, _)| parts[*at].guard));
    let mut taken = reused!(&'static mut [u8]);
    let has_append_time = good.iter().any(|(_, accepted)| accepted.append_time.is_some());
    let (stamping, append_time) = has_append_time.then(|| partition.append_time()).unzip();
    for (at, accepted) in &mut *good {
        taken.extend(batches[*at].take().map(|received| accepted.stored(received, append_time)));
    }
    let trace = AppendTrace::begin(&partition, &taken);
    let appended = partition.append_as_leader(&mut taken, &guards, now_ms);
    drop(stamping);
    if let (Some(trace), Ok((appended, _))) = (trace, &appended) {
        trace.end(&partition, &taken, appended);
    }
    let offsets = reused!(i64).with(taken.iter().map(|batch| base_offset(batch)));
    drop(taken);
    match appended {
        Ok((appended, ticket)) => {
            let is_committed = partition.commit_status(ticket) == Some(Ok(()));
            let is_written = is_committed || partition.write_status(ticket) == Some(Ok(()));
            for ((at, accepted), &base_offset) in good.iter().zip(&*offsets) {
                parts[*at].base_offset = base_offset;
                parts[*at].append_time = accepted.append_time.unwrap_or(-1);
                parts[*at].log_start_offset = partition.log_start_offset().0;
                let is_done = if parts[*at].awaits_isr { is_committed } else { is_written };
                parts[*at].ticket = (!is_done).then_some(ticket);
            }
            for (index, why) in appended.rejected {
                record_unwritten(&mut parts[good[index].0], why);
            }
        }
        Err(error) => {
            good.iter().for_each(|(at, _)| parts[*at].fail(partition.append_error(&error), None));
        }
    }
}

/// Records why the producer state kept a batch out of the log. A duplicate gets the offset and timestamp of its
/// original append.
fn record_unwritten(part: &mut ProducePart, why: ProducerAppendError) {
    (part.base_offset, part.append_time) = match why {
        ProducerAppendError::Duplicate { first_offset, timestamp } => (first_offset.0, timestamp),
        _ => (-1, -1),
    };
    match why {
        // It waits for the commit like the original.
        ProducerAppendError::Duplicate { .. } => return,
        ProducerAppendError::OutOfOrderSequence => part.fail_at_log(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER),
        ProducerAppendError::InvalidProducerEpoch => part.fail_at_log(ErrorCode::INVALID_PRODUCER_EPOCH),
        ProducerAppendError::InvalidTransactionState => part.fail_at_log(ErrorCode::INVALID_TXN_STATE),
        ProducerAppendError::CoordinatorFenced => part.fail_at_log(ErrorCode::TRANSACTION_COORDINATOR_FENCED),
    }
    part.ticket = None;
}

/// Validates the records of one partition's batches, and returns the accepted batches.
fn check_records(
    group: &[usize],
    settings: &PartitionSettings,
    parts: &mut [ProducePart],
    batches: &mut [Option<&mut [u8]>],
    now_ms: i64,
    validator: &mut Validator,
) -> Reused<(usize, Accepted)> {
    let mut good = reused!((usize, Accepted));
    for &at in group {
        let part = &mut parts[at];
        let Some(bytes) = &mut batches[at] else { continue };
        let accepted = records::accept(bytes, &settings.records, now_ms, validator);
        match accepted {
            // Reject it here, because the log would also fail the other requests' batches in the same append.
            Ok(accepted) if accepted.rebuilt.as_deref().unwrap_or(bytes).len() as u64 > settings.log.segment_bytes => {
                part.fail(ErrorCode::RECORD_LIST_TOO_LARGE, None);
            }
            Ok(accepted) => good.push((at, accepted)),
            Err(rejection) if validator.is_budget_exhausted(&rejection) => break,
            Err(rejection) => part.reject(rejection),
        }
    }
    good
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
        append(&mut [&mut frame], &mut plan, ValidationBudget::Long, arrival);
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
            assert_eq!(append(&mut frames.each_mut().map(Vec::as_mut_slice), &mut plan, budget, 0), is_done);
            let outcomes: Vec<_> = plan.parts.iter().map(|part| (part.error, part.base_offset)).collect();
            assert_eq!(outcomes, offsets.map(|offset| (ErrorCode::NONE, offset)));
        }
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
        append(&mut [&mut frame], &mut plan, ValidationBudget::Short, 0);
        assert_eq!(plan.parts[0].error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    }
}
