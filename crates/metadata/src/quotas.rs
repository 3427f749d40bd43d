//! Client quotas as stored in the metadata log.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

/// A quota entity: maps entity type (`user`, `client-id`, `ip`) to name. `None` is the default entity of that type.
pub type QuotaEntity = BTreeMap<String, Option<String>>;

/// Quota key to value.
pub type QuotaValues = BTreeMap<String, f64>;

/// The quota that applies to a client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Quota {
    /// The limit, in the unit of its key.
    pub limit: f64,
    /// Equal for the clients that share the limit. It is a hash, because clients choose their ids.
    pub account: u64,
}

impl Quota {
    /// A quota that is shared by the clients with an equal `owner`.
    pub fn new(limit: f64, owner: impl std::hash::Hash) -> Self {
        Self { limit, account: BuildHasherDefault::<DefaultHasher>::new().hash_one(owner) }
    }
}

/// All client quotas. Clones share their data.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ClientQuotas {
    entities: RedBlackTreeMapSync<QuotaEntity, Arc<QuotaValues>>,
}

impl ClientQuotas {
    /// The quotas of exactly this entity.
    pub fn get(&self, entity: &QuotaEntity) -> Option<&Arc<QuotaValues>> {
        self.entities.get(entity)
    }

    /// All entities with quotas.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &Arc<QuotaValues>)> {
        self.entities.iter()
    }

    /// Whether no quota is set.
    pub fn is_empty(&self) -> bool {
        self.entities.is_empty()
    }

    /// Whether one is an unchanged clone of the other.
    pub fn is_clone_of(&self, other: &Self) -> bool {
        self.entities.ptr_eq(&other.entities)
    }

    /// The quota `key` of the most specific entity that has it. The user ranks before the client id, and for each a name
    /// ranks before the default, and the default before an entity without that part.
    pub fn resolve(&self, key: &str, user: &str, client_id: &str) -> Option<Quota> {
        self.resolve_with_owner(key, user, client_id).map(|(quota, _)| quota)
    }

    /// Also returns the user and the client id that own the quota. Each is `None` if all share it.
    pub fn resolve_with_owner<'n>(
        &self,
        key: &str,
        user: &'n str,
        client_id: &'n str,
    ) -> Option<(Quota, [Option<&'n str>; 2])> {
        let parts = |kind, name| [Some((kind, Some(name))), Some((kind, None)), None];
        let mut entities =
            parts("user", user).into_iter().flat_map(|user| parts("client-id", client_id).map(|id| [user, id]));
        entities.find_map(|parts| {
            let entity = parts.into_iter().flatten().map(|(kind, name)| (String::from(kind), name.map(String::from)));
            let limit = *self.get(&entity.collect::<BTreeMap<_, _>>())?.get(key)?;
            let owner = [parts[0].and(Some(user)), parts[1].and(Some(client_id))];
            Some((Quota::new(limit, (key, owner)), owner))
        })
    }

    pub(crate) fn set(&mut self, entity: &QuotaEntity, key: &str, value: Option<f64>) {
        let mut values = self.entities.get(entity).cloned().unwrap_or_default();
        let map = Arc::make_mut(&mut values);
        match value {
            Some(value) => map.insert(key.to_owned(), value),
            None => map.remove(key),
        };
        if values.is_empty() {
            self.entities.remove_mut(entity);
        } else {
            self.entities.insert_mut(entity.clone(), values);
        }
    }
}
