//! Notices a source that has lost its disks, and has come back with its cluster id. It lacks all ACLs and group configs,
//! which is no revocation: this cluster has their last copy.
//!
//! A source is *emptied* if the mirror has copied topics, and the source has none of their ids. The halt is stored, because
//! that sign goes with the first new topic that is copied. A rejoin ends it.

use milena_config::mirror::{Mirror, key};
use milena_metadata::ApiError;
use milena_protocol::messages::incremental_alter_configs_request::{MirrorChange, MirrorSetting};

use super::local::Target;
use super::source::{Cluster, Source};
use super::view::View;
use crate::context::SourceError;

/// Why it is unknown whether the source is emptied, or why that is not stored.
#[derive(Debug, thiserror::Error)]
pub(super) enum Undecided {
    #[error("the source cannot be read: {0}")]
    Source(#[from] SourceError),
    #[error("the source has none of the copied topics, and the controller does not store that: {0}")]
    NotStored(ApiError),
}

/// Reads the source's topics, and returns them with whether it is emptied. That vouches for all that was read before.
pub(super) async fn check(source: &Source<'_>, target: &Target<'_>) -> Result<(Cluster, bool), Undecided> {
    // A topic may rejoin during the request, so both the earlier and the later copies must be missing.
    let before = target.view();
    let cluster = source.cluster().await?;

    let mirror = target.stored_mirror();
    if mirror.is_source_emptied || mirror.is_promoted {
        return Ok((cluster, mirror.is_source_emptied));
    }
    if !is_emptied(&mirror, &before, &cluster) || !is_emptied(&mirror, &target.view(), &cluster) {
        return Ok((cluster, false));
    }

    let settings = vec![MirrorSetting { name: key::SOURCE_EMPTIED.into(), value: Some(true.to_string().into()) }];
    let change = MirrorChange { name: mirror.name.clone().into(), settings, ..Default::default() };
    target.context.host.change(change).await.map_err(Undecided::NotStored)?;
    tracing::warn!(
        mirror = mirror.name,
        "the source has none of the copied topics, so its ACLs and group configs are not copied until a rejoin"
    );
    Ok((cluster, true))
}

fn is_emptied(mirror: &Mirror, view: &View, cluster: &Cluster) -> bool {
    // The view also has the promoted topics of a deleted mirror with this name and source.
    let has_copied = view.values().any(|it| it.state.is_mirrored() || mirror.promoted_topics.contains(&*it.name));
    has_copied && view.values().all(|topic| cluster.original(topic).is_none())
}
