//! The current leader and its address, for a client that has asked another broker (KIP-951).

use std::borrow::Cow;
use std::collections::BTreeSet;

use milena_acl::{Caller, Operation};
use milena_protocol::Uuid;
use milena_types::BrokerId;

use crate::guarded::{GuardedImage, GuardedMetadata, GuardedReplicas};

/// Where leaders are looked up, for a client on this listener.
#[derive(Clone, Copy)]
pub(in crate::handlers) struct LeaderLookup<'s> {
    pub replicas: &'s GuardedReplicas,
    pub metadata: &'s GuardedMetadata,
    pub caller: &'s Caller,
    /// The request's operation on its topics.
    pub operation: Operation,
    pub listener: &'s str,
}

/// The hints of one response.
pub(in crate::handlers) struct LeaderHints<'s> {
    replicas: &'s GuardedReplicas,
    image: GuardedImage<'s>,
    operation: Operation,
    listener: &'s str,
    named: BTreeSet<BrokerId>,
}

impl<'s> LeaderHints<'s> {
    pub(in crate::handlers) fn new(
        LeaderLookup { replicas, metadata, caller, operation, listener }: LeaderLookup<'s>,
    ) -> Self {
        Self { replicas, image: metadata.image(caller), operation, listener, named: BTreeSet::new() }
    }

    /// The leader's id and epoch, or -1. The topic is looked up by `id` if `name` is empty.
    pub(in crate::handlers) fn current_leader(&mut self, name: &str, id: Uuid, index: i32) -> (i32, i32) {
        let topic = if name.is_empty() {
            self.image.topic_by_id(self.operation, id)
        } else {
            self.image.topic(self.operation, name)
        };
        let Some((topic, partition)) = topic.ok().and_then(|topic| Some((topic, topic.partition(index)?))) else {
            return (-1, -1);
        };

        // A local replica learns of a change before the image is published.
        let local = self.replicas.leader_and_epoch(topic, index);
        let (leader, epoch) = local.unwrap_or((partition.leader, partition.leader_epoch));

        self.named.extend(leader);
        (BrokerId::to_wire(leader), epoch.0)
    }

    /// The named leaders that the client can reach, built from node id, host, port and rack.
    pub(in crate::handlers) fn endpoints<'r, E>(
        self,
        new: impl Fn(i32, Cow<'r, str>, i32, Option<Cow<'r, str>>) -> E,
    ) -> Vec<E> {
        let endpoint = |&id: &BrokerId| {
            let broker = self.image.cluster().broker(id).filter(|broker| !broker.fenced)?;
            let endpoint = broker.listener(self.listener)?;
            Some(new(id.0, endpoint.host.clone().into(), endpoint.port.into(), broker.rack.clone().map(Into::into)))
        };
        self.named.iter().filter_map(endpoint).collect()
    }
}
