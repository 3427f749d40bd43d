//! `milena log verify --topic`: each partition's leader checks its remote segments, so the command needs no access to
//! the store.

use anyhow::{Context, Result, bail};
use milena_client::{Admin, Error, TopicPartition};
use milena_log::{Finding, Verified, VerifyReport};
use milena_operations::tiers::{self, RemoteSegment, Verification};
use milena_protocol::ErrorCode;

use super::Reporter;

const UNSUPPORTED: &str = "not checked: its leader is not a Milena broker with tiered storage";

pub(super) async fn verify(admin: &Admin, names: &[String], reporter: &mut Reporter) -> Result<Verified> {
    let mut partitions = Vec::new();
    for (name, topic) in admin.describe_topics(names).await? {
        let topic = topic.with_context(|| format!("topic {name}"))?;
        partitions.extend(topic.partitions.iter().map(|it| (TopicPartition::new(&*name, it.partition), it.leader)));
    }
    let mut verified = Verified::default();
    for (at, leader) in partitions {
        if leader.is_none() {
            reporter.found(problem(&at, "not checked: it has no leader"));
        } else {
            partition(admin, &at, reporter, &mut verified).await.with_context(|| format!("partition {at}"))?;
        }
    }
    Ok(verified)
}

async fn partition(admin: &Admin, at: &TopicPartition, reporter: &mut Reporter, verified: &mut Verified) -> Result<()> {
    let Some(listing) = tiers::segments(admin, at).await? else {
        reporter.found(problem(at, UNSUPPORTED));
        return Ok(());
    };
    verified.partitions += 1;
    for gap in &listing.gaps {
        reporter.found(problem(at, &format!("no segment has the offsets {} to {}", gap.start_offset, gap.last_offset)));
    }
    if listing.segments.is_empty() {
        reporter.found(Finding { is_problem: false, ..problem(at, "has no remote segments") });
    }
    listing.segments.iter().for_each(|it| reporter.bar.inc_length(it.bytes.unsigned_abs()));
    for listed in &listing.segments {
        segment(admin, at, listed, reporter, verified).await?;
    }
    Ok(())
}

async fn segment(
    admin: &Admin,
    at: &TopicPartition,
    segment: &RemoteSegment,
    reporter: &mut Reporter,
    verified: &mut Verified,
) -> Result<()> {
    let mut last = Verification::default();
    loop {
        let step = match tiers::verify(admin, at, segment, &last).await {
            // It has expired since the listing.
            Err(error) if error.code() == Some(ErrorCode::OFFSET_OUT_OF_RANGE) => break,
            Err(error @ Error::Timeout { last: None, .. }) => {
                bail!("{error}; the leader's store may be slow or down, so run `milena doctor` or raise --timeout")
            }
            step => step?.context(UNSUPPORTED)?,
        };
        verified.segments += u64::from(last.position == 0);
        if let Some(text) = &step.problem {
            let (key, defect) = text.split_once(": ").unwrap_or((&at.topic, text));
            let offsets = format!("offsets {} to {} of {at}", segment.start_offset, segment.last_offset);
            reporter.found(problem(&key, &format!("{defect} ({offsets})")));
            break;
        }
        let bytes = step.position.abs_diff(last.position);
        reporter.progress(bytes);
        verified.bytes += bytes;
        verified.batches += step.batches.unsigned_abs();
        last = step;
        if last.position >= segment.bytes {
            break;
        }
    }
    reporter.progress(segment.bytes.abs_diff(last.position));
    Ok(())
}

fn problem(place: &dyn ToString, description: &str) -> Finding {
    Finding { path: place.to_string().into(), position: None, is_problem: true, description: description.to_owned() }
}
