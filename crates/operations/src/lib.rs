//! Views of a Kafka cluster that the command line and the web console share. They use only the client APIs, so they work
//! with any Kafka cluster.

pub mod acls;
pub mod batches;
pub mod clients;
pub mod cluster_state;
pub mod configs;
pub mod coordinator_records;
pub mod copy;
pub mod cut_files;
pub mod dead_letters;
pub mod doctor;
pub mod escape;
pub mod fetch;
pub mod filter;
#[doc(hidden)]
pub mod fixtures;
pub mod groups;
pub mod heal;
pub mod history;
pub mod internal_records;
pub mod inventory;
pub mod json_text;
pub mod last_writes;
pub mod lockout;
pub mod logins;
pub mod min_isr;
pub mod mirror;
pub mod numbers;
pub mod offsets;
pub mod policies;
pub mod position;
pub mod quotas;
pub mod rebalance;
pub mod record_json;
pub mod recovery;
pub mod relay;
pub mod reset;
pub mod share_waits;
pub mod space;
pub mod stranding;
pub mod streams;
pub mod throttle;
pub mod tiers;
pub mod time;
pub mod units;
pub mod users;

/// Input that is not a valid time, position, quantity, filter or record. The message gives the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(pub String);

/// The topic of a schema registry. It is not marked as internal, but nothing else may change it.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// Whether lists hide a topic and deletions spare it. Brokers do not mark the metadata of tiered storage as internal.
pub fn is_internal(topic: &str, is_marked: bool) -> bool {
    is_marked || topic == "__remote_log_metadata"
}

/// Joins all names, for a list that the reader must act on.
pub fn enumerate<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

/// Joins the first few names and counts the rest.
pub fn abbreviate<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    const MAX_SHOWN: usize = 5;
    let all: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    let shown = all[..all.len().min(MAX_SHOWN)].join(", ");
    if all.len() > MAX_SHOWN { format!("{shown} and {} more", all.len() - MAX_SHOWN) } else { shown }
}

/// `broker 1` or `brokers 1, 2`.
pub fn brokers<'a>(ids: impl IntoIterator<Item = &'a i32>) -> String {
    let ids = Vec::from_iter(ids);
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    format!("{noun} {}", abbreviate(ids))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The console spawns these futures.
    fn _futures_are_send(admin: &milena_client::Admin) -> impl Send {
        async move {
            doctor::check(admin, std::time::Duration::ZERO, doctor::Stores::Probe, &mut doctor::Findings::default())
                .await?;
            cluster_state::ClusterState::read(admin).await?;
            groups::partition_lags(admin, &groups::describe(admin, "").await?).await?;
            groups::alter_offsets(admin, "", "", &groups::committed(admin, "", "").await?).await?;
            offsets::topic_totals(admin, &[]).await;
            reset::plan(admin, &std::collections::BTreeMap::new(), Vec::new(), &reset::ResetTarget::Current).await
        }
    }

    #[test]
    fn a_long_list_of_names_is_abbreviated() {
        assert_eq!(abbreviate(["a", "b"]), "a, b");
        assert_eq!(abbreviate(1..=7), "1, 2, 3, 4, 5 and 2 more");
    }
}
