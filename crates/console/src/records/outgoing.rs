//! Produces the record that a visitor has entered or copied, within the time of a page.

use std::time::Duration;

use milena_client::RecordMetadata;
use milena_operations::dead_letters::{Original, Outcome, Outgoing, Redrive};
use tokio::time::timeout;

use super::original::access;
use crate::context::Context;
use crate::error::{PageError, Result};

/// For the abort of a transaction that the page has no more time for.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn send(
    cx: &Context,
    topic: &str,
    partition: Option<i32>,
    outgoing: &Outgoing,
) -> Result<RecordMetadata> {
    let builder = cx.client().producer().linger(Duration::ZERO).auto_create_topics(false);
    // The record is in memory already, and its topic limits its size.
    let producer = builder.compression(outgoing.compression).set("max.request.size", &i32::MAX.to_string())?.build()?;

    let headers = outgoing.header_slices();
    let record = outgoing.to(topic, partition, &headers);
    let delivered = timeout(cx.cluster().time_left(), async { producer.send(&record).await?.await }).await;
    producer.close(Duration::ZERO).await;
    Ok(delivered.map_err(|_| unacknowledged())??)
}

/// Sends a restored dead letter of `queue` with its receipt.
pub(crate) async fn send_letter(cx: &Context, queue: &str, letter: Original) -> Result<RecordMetadata> {
    let mut redrive = Redrive::open(access(cx), queue, false).await?;
    let work = async {
        redrive.add(letter, None).await?;
        redrive.flush().await
    };
    let sent = timeout(cx.cluster().time_left(), work).await;
    redrive.close(CLOSE_TIMEOUT).await;
    sent.map_err(|_| unacknowledged())??;

    match redrive.take_reports().pop().map(|report| report.outcome) {
        Some(Outcome::Returned(Some(written))) => Ok(written),
        Some(Outcome::Failed(error)) => Err(error.into()),
        _ => Err(PageError::invalid("This dead letter was already returned. To repeat it, send a copy.")),
    }
}

fn unacknowledged() -> PageError {
    PageError::internal("The record was not acknowledged in time. It may have been written.")
}
