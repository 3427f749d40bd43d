//! Registrations of brokers and controllers.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::Uuid;
use milena_types::{BrokerEpoch, BrokerId};

use crate::partition::{directory_lost, directory_migrating, directory_unassigned};

/// One address a node can be reached at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The listener's name, such as `PLAINTEXT`.
    pub name: String,
    /// Host name or address as advertised.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Kafka's id of the security protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL.
    pub security_protocol: i16,
}

/// The inclusive range of levels that a node supports for one feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    /// Lowest level.
    pub min: i16,
    /// Highest level.
    pub max: i16,
}

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broker {
    /// The node id.
    pub id: BrokerId,
    /// Offset of the registration that gave the broker its epoch.
    pub epoch: BrokerEpoch,
    /// Random id of the broker's process.
    pub incarnation_id: Uuid,
    /// Advertised listeners, in the order of the registration.
    pub listeners: Vec<Endpoint>,
    /// Supported feature levels by name.
    pub features: BTreeMap<String, VersionRange>,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// A fenced broker leads no partitions and is not advertised to clients.
    pub fenced: bool,
    /// Whether the broker is moving its leaderships away before it stops.
    pub in_controlled_shutdown: bool,
    /// Whether this is a ZooKeeper broker in migration.
    pub is_migrating_zk_broker: bool,
    /// Ids of its log directories, ascending.
    pub directories: Vec<Uuid>,
    /// Ids of the directories that take no new replicas; `None` when never reported.
    pub cordoned_directories: Option<Vec<Uuid>>,
}

impl Broker {
    /// The advertised endpoint of the listener with this name.
    pub fn listener(&self, name: &str) -> Option<&Endpoint> {
        self.listeners.iter().find(|e| e.name == name)
    }

    /// Whether `directory` is one of the broker's online log directories. Also true for an unassigned or migrating
    /// replica, and for a broker that registered no directories because it predates directory ids.
    pub fn has_online(&self, directory: Uuid) -> bool {
        if directory == directory_unassigned() || directory == directory_migrating() || self.directories.is_empty() {
            return true;
        }
        directory != directory_lost() && self.directories.contains(&directory)
    }

    /// Whether the broker may lead partitions: neither fenced nor shutting down.
    #[inline]
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.in_controlled_shutdown
    }

    /// Whether a controlled shutdown is under way. It ends with the fencing, but the flag stays until the broker registers
    /// again.
    pub fn is_stopping(&self) -> bool {
        self.in_controlled_shutdown && !self.fenced
    }
}

/// A registered controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Controller {
    /// The node id.
    pub id: BrokerId,
    /// Random id of the controller's process.
    pub incarnation_id: Uuid,
    /// Whether it was ready for a ZooKeeper migration.
    pub zk_migration_ready: bool,
    /// Controller listeners, in the order of the registration.
    pub listeners: Vec<Endpoint>,
    /// Supported feature levels by name.
    pub features: BTreeMap<String, VersionRange>,
}

/// All registered brokers and controllers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    pub(crate) brokers: BTreeMap<BrokerId, Arc<Broker>>,
    pub(crate) controllers: BTreeMap<BrokerId, Arc<Controller>>,
}

impl Cluster {
    /// Looks up a broker, fenced or not.
    #[inline]
    pub fn broker(&self, id: BrokerId) -> Option<&Arc<Broker>> {
        self.brokers.get(&id)
    }

    /// All brokers, ascending by id.
    pub fn brokers(&self) -> impl Iterator<Item = &Arc<Broker>> {
        self.brokers.values()
    }

    /// Looks up a controller.
    pub fn controller(&self, id: BrokerId) -> Option<&Arc<Controller>> {
        self.controllers.get(&id)
    }

    /// All controllers, ascending by id.
    pub fn controllers(&self) -> impl Iterator<Item = &Arc<Controller>> {
        self.controllers.values()
    }

    /// Whether a broker is registered and neither fenced nor shutting down.
    pub fn is_active(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|b| b.is_active())
    }

    /// Whether both brokers have a rack, and these differ.
    pub fn crosses_racks(&self, one: BrokerId, other: BrokerId) -> bool {
        let rack = |id| self.broker(id)?.rack.as_deref().filter(|rack| !rack.is_empty());
        rack(one).is_some_and(|one| rack(other).is_some_and(|other| one != other))
    }

    /// Whether an ISR is safe enough without broker `id`: the rest has `min_isr` members and at least two, and spans two
    /// racks if it would with that broker.
    pub fn can_spare(&self, isr: &[BrokerId], id: BrokerId, min_isr: usize) -> bool {
        let rack = |id: BrokerId| self.broker(id)?.rack.as_deref();
        let rest = isr.iter().copied().filter(|member| *member != id);
        let mut racks = rest.clone().filter_map(rack);
        let needs_its_rack =
            racks.next().zip(rack(id)).is_some_and(|(first, own)| first != own && racks.all(|it| it == first));
        rest.count() >= min_isr.max(2) && !needs_its_rack
    }
}
