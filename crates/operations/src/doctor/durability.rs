//! Names the topics whose acknowledged records a power loss can take.

use milena_client::admin::{ConfigEntry, TopicDescription};
use milena_client::{Admin, Error};

use super::{Findings, Level};
use crate::abbreviate;
use crate::cluster_state::readable_configs;

pub(super) async fn check(admin: &Admin, topics: &[TopicDescription], findings: &mut Findings) {
    match opted_out(admin, topics).await {
        Ok(names) if names.is_empty() => {}
        Ok(names) => {
            let message = format!("topics that acknowledge before a sync ({}): {}", names.len(), abbreviate(&names));
            let advice = "A power loss of all replicas takes their last records. To sync each write, run \
                          `milena config set topic NAME flush.messages=1`.";
            findings.add(Level::Note, "durability", message, advice);
        }
        Err(error) => findings.failed("durability", &error),
    }
}

/// The topics with neither a limit of records nor one of time. Those whose configs the login may not read are left out.
async fn opted_out<'t>(admin: &Admin, topics: &'t [TopicDescription]) -> Result<Vec<&'t str>, Error> {
    let mut left = Vec::from_iter(topics);
    for key in ["flush.messages", "flush.ms"] {
        let is_unlimited =
            |entry: ConfigEntry| (entry.name == key && entry.value?.parse() == Ok(i64::MAX)).then_some(());
        let (unlimited, _) = readable_configs(admin, left.iter().copied(), is_unlimited).await?;
        left.retain(|topic| unlimited.contains_key(&*topic.name));
    }
    Ok(left.into_iter().map(|topic| &*topic.name).collect())
}
