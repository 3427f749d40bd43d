//! The proofs with which a mirror creates topics and adds partitions. A permission on the cluster replaces the
//! topic's.

use std::collections::BTreeMap;

use milena_config::mirror::Mirror;
use milena_metadata::{ApiError, Image};
use milena_protocol::ErrorCode;
use milena_protocol::messages::create_topics_request::MirroredTopic;

use super::{AlterableConfigs, AlterableTopic, CreatableName, GuardedView};
use crate::mirrors::{about_topic, authorize, support, transition};

/// Proof of the permission to create the topics of mirrors, in a cluster whose nodes all support them.
pub(crate) struct Mirrors<'a> {
    image: &'a Image,
    by_name: BTreeMap<String, Mirror>,
}

impl<'a> GuardedView<'a> {
    pub(crate) fn mirrors(&self) -> Result<Mirrors<'a>, ApiError> {
        authorize(self.caller()).map_err(ApiError::described)?;
        support::check_nodes(self.image, self.voters)?;
        Ok(Mirrors { image: self.image, by_name: self.image.configs().cluster().map(Mirror::all).unwrap_or_default() })
    }

    /// `None` for an unknown topic. Fails with CLUSTER_AUTHORIZATION_FAILED.
    pub(crate) fn alterable_by_mirror(&self, name: &str) -> Result<Option<AlterableTopic<'a>>, ErrorCode> {
        authorize(self.caller())?;
        Ok(self.image.topics().get(name).map(|topic| AlterableTopic { image: self.image, topic }))
    }
}

impl AlterableConfigs<'_> {
    /// The cluster's mirrors, which set some configs of their topics.
    pub(crate) fn mirrors(&self) -> BTreeMap<String, Mirror> {
        self.image.configs().cluster().map(Mirror::all).unwrap_or_default()
    }
}

impl<'a> Mirrors<'a> {
    pub(crate) fn creatable(&self, topic: &'a MirroredTopic<'a>) -> Result<CreatableName<'a>, ApiError> {
        let created = transition::created(self.by_name.get(&*topic.mirror), topic);
        let mirror = Some(created.map_err(|error| about_topic(&topic.name, error))?);
        Ok(CreatableName { image: self.image, name: &topic.name, restored: None, mirror })
    }
}
