//! Remembers the source's brokers, so that its bootstrap address is needed only for the first contact.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::mirror::key;
use milena_protocol::messages::incremental_alter_configs_request::{MirrorChange, MirrorSetting};
use tokio::time::sleep;

use crate::context::{Context, RELOAD_INTERVAL, SourceError};

const MAX_STORED: usize = 10;
/// The stored addresses are replaced once the source lists fewer of them, so that its rolling restart changes nothing.
const MIN_LISTED: usize = 3;
/// The pause after a change that the controller has rejected, as one of an earlier release does.
const REJECTION_PAUSE: Duration = Duration::from_secs(60);

/// Runs until it is dropped.
pub(super) async fn remember(context: &Context) {
    loop {
        // The router reports a source that cannot be read.
        _ = refresh(context).await;
        sleep(RELOAD_INTERVAL).await;
    }
}

async fn refresh(context: &Context) -> Result<(), SourceError> {
    // This also gives the client the brokers for its next requests.
    let mirror = context.mirror();
    let cluster = context.client()?.cluster().await?;
    context.check_cluster(cluster.cluster_id.as_deref())?;

    let host = &context.host;
    let listed =
        cluster.brokers().map(|broker| (broker.id, address(&broker.host, broker.port))).collect::<BTreeMap<_, _>>();
    let is_responsible = host.sync_broker() == Some(host.metadata.node.id) && *context.mirror() == *mirror;
    let Some(value) = replacement(&mirror.source_brokers, listed.into_values().collect()).filter(|_| is_responsible)
    else {
        return Ok(());
    };

    let settings = vec![MirrorSetting { name: key::SOURCE_BROKERS.into(), value: Some(value.into()) }];
    let change = MirrorChange { name: context.name.as_str().into(), settings, ..Default::default() };
    if let Err(error) = host.change(change).await {
        tracing::debug!(mirror = context.name, %error, "the source's brokers can't be recorded");
        sleep(REJECTION_PAUSE).await;
    }
    Ok(())
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The addresses to store, unless the `stored` ones are good enough.
fn replacement(stored: &str, mut listed: Vec<String>) -> Option<String> {
    let still_listed = stored.split(',').filter(|address| listed.iter().any(|it| it == address)).count();
    if still_listed >= listed.len().min(MIN_LISTED) {
        return None;
    }
    listed.truncate(MAX_STORED);
    Some(listed.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_addresses_are_stored_again_only_if_too_few_are_left() {
        for (stored, listed, expected) in [
            ("", "a b c", Some("a,b,c")),
            ("a,b,c", "b c", None),
            ("a,b,c", "a b c d", None),
            ("a,b,c", "b c d", Some("b,c,d")),
            ("a", "a b", Some("a,b")),
            ("a", "", None),
            ("", "a b c d e f g h i j k", Some("a,b,c,d,e,f,g,h,i,j")),
        ] {
            let listed = listed.split_whitespace().map(str::to_owned).collect();
            assert_eq!(replacement(stored, listed).as_deref(), expected, "{stored}");
        }
    }
}
