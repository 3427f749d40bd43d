//! The topology description: an application's processor graph, which a member sends on request and which admin tools
//! display. The graph is kept only in memory, so a new coordinator asks for it again.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::messages::streams_group_describe_response::{
    TopologyDescription, TopologyDescriptionGlobalStore, TopologyDescriptionNode, TopologyDescriptionSubtopology,
};
use milena_protocol::messages::{
    StreamsGroupTopologyDescriptionUpdateRequest, streams_group_topology_description_update_request as request,
};
use milena_protocol::{ErrorCode, Str};

use super::StreamsGroup;
use crate::group::membership::{check_ids, owned_str};
use crate::group::{GroupCx, GroupError, Groups, Metadata, Timer};

/// How long a member has to send the description before the group asks again, ms.
const REQUEST_INTERVAL_MS: i64 = 30_000;
/// Limit on the request that carries a description, bytes.
const MAX_BYTES: usize = 1 << 20;

/// Node types.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;

#[derive(Debug, Default)]
pub(super) enum Description {
    #[default]
    Missing,
    Stored(TopologyDescription<'static>),
    TooLarge,
}

impl Description {
    /// Whether to ask a member for the description now. Only one member is asked at a time.
    pub(super) fn request(&self, group: &Arc<str>, cx: &mut GroupCx<'_, '_>) -> bool {
        let timer = Timer::TopologyDescription(Arc::clone(group));
        let is_due = matches!(self, Self::Missing)
            && cx.settings().metadata.stores_topology_descriptions()
            && !cx.has_timer(&timer);
        if is_due {
            cx.set_timer(timer, REQUEST_INTERVAL_MS);
        }
        is_due
    }
}

/// A StreamsGroupTopologyDescriptionUpdate request.
#[derive(Debug)]
pub struct DescriptionUpdate<'r> {
    /// The request.
    pub request: &'r StreamsGroupTopologyDescriptionUpdateRequest<'r>,
    /// The request's encoded size.
    pub bytes: usize,
}

impl DescriptionUpdate<'_> {
    /// Validates the request's fields. Any broker does this, before it looks up the coordinator.
    ///
    /// # Errors
    /// UNSUPPORTED_VERSION or INVALID_REQUEST.
    pub fn check(&self, metadata: &dyn Metadata) -> Result<(), GroupError> {
        if !metadata.stores_topology_descriptions() {
            let message =
                "Topology descriptions need the broker setting group.streams.topology.description.plugin.class.";
            return Err(GroupError::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }
        check_ids("", &[("MemberId", Some(&self.request.member_id)), ("GroupId", Some(&self.request.group_id))])
    }
}

impl Groups {
    pub(in crate::group) fn update_description(
        &mut self,
        update: &DescriptionUpdate<'_>,
        cx: &mut GroupCx<'_, '_>,
    ) -> Result<(), GroupError> {
        let request = update.request;
        let id = &*request.group_id;
        self.groups.require::<StreamsGroup>(id)?.member(id, &request.member_id, None)?;

        let group = self.groups.get_mut::<StreamsGroup>(id).expect("it was just found");
        if group.topology.as_ref().is_none_or(|topology| topology.epoch() != request.topology_epoch) {
            return Err(GroupError::invalid(format!("The group's topology epoch is not {}.", request.topology_epoch)));
        }

        // Unlike an invalid description, one that is too large is not requested again.
        if update.bytes > MAX_BYTES {
            group.description = Description::TooLarge;
            let message = format!("The topology description is larger than {MAX_BYTES} bytes.");
            return Err(GroupError::new(ErrorCode::STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED, message));
        }

        group.description = Description::Stored(description(&request.topology_description)?);
        cx.cancel_timer(&Timer::TopologyDescription(id.into()));
        Ok(())
    }
}

fn description(sent: &request::TopologyDescription<'_>) -> Result<TopologyDescription<'static>, GroupError> {
    let mut description = TopologyDescription::default();
    for it in &sent.subtopologies {
        let nodes = it.nodes.iter().map(node).collect::<Result<_, _>>()?;
        description
            .subtopologies
            .push(TopologyDescriptionSubtopology { subtopology_id: owned_str(&it.subtopology_id), nodes });
    }

    for it in &sent.global_stores {
        if (it.source.node_type, it.processor.node_type) != (SOURCE, PROCESSOR) {
            return Err(GroupError::invalid("The nodes of a global store have the wrong types."));
        }
        description
            .global_stores
            .push(TopologyDescriptionGlobalStore { source: node(&it.source)?, processor: node(&it.processor)? });
    }
    Ok(description)
}

/// Copies the fields that belong to the node's type.
fn node(sent: &request::TopologyDescriptionNode<'_>) -> Result<TopologyDescriptionNode<'static>, GroupError> {
    let distinct = |names: &[Str<'_>]| {
        let mut seen = BTreeSet::new();
        names.iter().filter(|name| seen.insert(&***name)).map(owned_str).collect()
    };

    let mut node = TopologyDescriptionNode {
        name: owned_str(&sent.name),
        node_type: sent.node_type,
        successors: distinct(&sent.successors),
        ..Default::default()
    };
    match sent.node_type {
        SOURCE => node.source_topics = distinct(&sent.source_topics),
        PROCESSOR => node.stores = distinct(&sent.stores),
        SINK => node.sink_topic = sent.sink_topic.as_ref().map(owned_str),
        other => return Err(GroupError::invalid(format!("Node {} has the unknown type {other}.", sent.name))),
    }
    Ok(node)
}
