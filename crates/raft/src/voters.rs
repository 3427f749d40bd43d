//! The voters of the quorum.

use std::fmt;

use milena_protocol::Uuid;
use milena_types::BrokerId;

/// A replica of the metadata log: a node and its metadata directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey {
    /// The node id.
    pub id: BrokerId,
    /// Id of the directory with the log; zero when unknown, as for voters named in the static configuration.
    pub directory_id: Uuid,
}

impl ReplicaKey {
    /// Whether this key names `replica`. A zero directory id matches any directory.
    pub fn matches(self, replica: Self) -> bool {
        self.id == replica.id && (self.directory_id.is_zero() || self.directory_id == replica.directory_id)
    }
}

impl fmt::Display for ReplicaKey {
    /// The format that Kafka uses in its messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, directory_id } = self;
        if directory_id.is_zero() {
            return write!(f, "ReplicaKey(id={id}, directoryId=<undefined>)");
        }
        write!(f, "ReplicaKey(id={id}, directoryId={directory_id})")
    }
}

/// Where a replica accepts connections.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// The address of a voter's controller listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterEndpoint {
    /// Name of the listener.
    pub name: String,
    /// Host name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// One voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The voter's key; a zero directory id matches any directory.
    pub key: ReplicaKey,
    /// The voter's listeners.
    pub endpoints: Vec<VoterEndpoint>,
    /// Lowest and highest `kraft.version` that the voter supports.
    pub kraft_versions: (i16, i16),
}

impl Voter {
    /// Equality but for the order of the endpoints, which Kafka does not keep.
    pub fn is_same_as(&self, other: &Self) -> bool {
        (self.key, self.kraft_versions, self.endpoints.len())
            == (other.key, other.kraft_versions, other.endpoints.len())
            && self.endpoints.iter().all(|endpoint| other.endpoints.contains(endpoint))
    }
}

/// The voters, ascending by id and each id once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSet {
    voters: Vec<Voter>,
}

impl VoterSet {
    /// Builds a set from these voters. For duplicate ids, the last one wins.
    pub fn new(voters: impl IntoIterator<Item = Voter>) -> Self {
        let mut set: Vec<Voter> = Vec::new();
        for voter in voters {
            match set.binary_search_by_key(&voter.key.id, |v| v.key.id) {
                Ok(at) => set[at] = voter,
                Err(at) => set.insert(at, voter),
            }
        }
        Self { voters: set }
    }

    /// This set with `voter` added, or in place of the one with its id.
    #[must_use]
    pub fn with(&self, voter: Voter) -> Self {
        Self::new(self.iter().cloned().chain([voter]))
    }

    /// This set without the voter `id`.
    #[must_use]
    pub fn without(&self, id: BrokerId) -> Self {
        Self::new(self.iter().filter(|voter| voter.key.id != id).cloned())
    }

    /// The voters, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = &Voter> {
        self.voters.iter()
    }

    /// The ids of the voters other than `id`, ascending.
    pub fn ids_except(&self, id: BrokerId) -> Vec<BrokerId> {
        self.iter().map(|voter| voter.key.id).filter(|other| *other != id).collect()
    }

    /// The number of voters.
    pub fn len(&self) -> usize {
        self.voters.len()
    }

    /// Whether there are no voters.
    pub fn is_empty(&self) -> bool {
        self.voters.is_empty()
    }

    /// The voter with this id.
    pub fn get(&self, id: BrokerId) -> Option<&Voter> {
        self.voters.iter().find(|voter| voter.key.id == id)
    }

    /// Whether a replica may vote.
    pub fn contains(&self, key: ReplicaKey) -> bool {
        self.voters.iter().any(|voter| voter.key.matches(key))
    }

    /// The smallest number of voters that is more than half of them.
    pub fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Whether a replica is the only voter.
    pub fn is_only_voter(&self, key: ReplicaKey) -> bool {
        self.voters.len() == 1 && self.contains(key)
    }
}
