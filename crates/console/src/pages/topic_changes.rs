//! Empties a topic, and adds partitions to one.

use std::sync::Arc;

use milena_client::admin::NewPartitions;
use milena_client::{Error, Topic, TopicPartition};
use milena_http::{Response, StatusCode};
use milena_operations::{abbreviate, policies, stranding};
use milena_protocol::ErrorCode;

use super::topics::METADATA_RETRY;
use crate::cluster::optional;
use crate::context::{Context, redirect};
use crate::error::{PageError, Result, single};
use crate::internal_topics;
use crate::params::trim;

/// The offset with which DeleteRecords deletes all committed records.
const HIGH_WATERMARK: i64 = -1;
const STRANDING_CONFIRMATION: &str = "strand values";

pub(crate) async fn empty(cx: &Context) -> Result<Response> {
    let topic = changeable_topic(cx).await?;
    let name = &*topic.name;
    if !cx.params.is("confirm", name) {
        return Err(PageError::invalid(format!("Type `{name}` to confirm the deletion of its records.")));
    }
    let offline = topic.partitions.iter().filter(|it| !cx.status().is_online(it));
    let offline = abbreviate(offline.map(|it| TopicPartition::new(name, it.index)));
    if !offline.is_empty() {
        return Err(PageError::invalid(format!("Nothing was deleted, because partitions are offline: {offline}.")));
    }
    let ends = topic.partitions.iter().map(|it| (TopicPartition::new(name, it.index), HIGH_WATERMARK));
    let outcomes = cx.admin().delete_records(ends.collect()).await;
    let failed: Vec<_> = outcomes.into_iter().filter_map(|(at, outcome)| Some((at, outcome.err()?))).collect();
    if let Some((_, error)) = failed.first()
        && let Some(violation) = policies::explain_kept_records(cx.admin(), name, error).await
    {
        return Err(PageError::invalid(format!("{violation}.")));
    }
    match failed.first() {
        None => redirect("/partitions", &[("topic", name), ("done", "Emptied")]),
        Some((_, error)) if error.code() == Some(ErrorCode::POLICY_VIOLATION) => Err(PageError::invalid(
            "A topic can be emptied only if its cleanup.policy includes `delete`. Change that config first.",
        )),
        Some((_, error)) => {
            let cause = PageError::from(error.clone());
            let names = abbreviate(failed.iter().map(|(at, _)| at));
            Err(PageError::new(cause.status, format!("Emptying failed for {names}. {cause}")))
        }
    }
}

/// The form has the new total, so sending it twice adds partitions once.
pub(crate) async fn add_partitions(cx: &Context) -> Result<Response> {
    let count: i32 = cx.params.required_number("partitions")?;
    let topic = changeable_topic(cx).await?;
    let name = &*topic.name;
    if trim(cx.params.text("confirm")) != STRANDING_CONFIRMATION
        && stranding::strands_values(cx.admin(), name, count).await?
    {
        // At this status, `forms.js` asks for the field and sends the form again.
        let reason = stranding::REASON;
        let message =
            format!("Nothing was changed. Topic {name} {reason}. Type `{STRANDING_CONFIRMATION}` to confirm.");
        return Err(PageError::new(StatusCode::PRECONDITION_REQUIRED, message));
    }

    let new = NewPartitions { count, assignments: None };
    single(cx.admin().create_partitions(vec![(name.to_owned(), new)], false).await?)?;
    // Brokers learn of the partitions after the controller has responded.
    let visible = async {
        while cx.client().all_topics().await?.topic(name).is_some_and(|it| it.partition(count - 1).is_none()) {
            tokio::time::sleep(METADATA_RETRY).await;
        }
        Ok::<_, Error>(())
    };
    _ = optional(visible).await;
    redirect("/partitions", &[("topic", name), ("done", "Partitions added")])
}

/// The topic that the request names, unless it is internal.
async fn changeable_topic(cx: &Context) -> Result<Arc<Topic>> {
    // The cached metadata may lack new partitions.
    cx.client().all_topics().await?;
    let topic = cx.topic().await?;
    if topic.is_internal || internal_topics::contains(&topic.name) {
        return Err(PageError::invalid(
            "The cluster depends on the records and the partition count of an internal topic.",
        ));
    }
    Ok(topic)
}
