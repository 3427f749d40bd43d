//! The entities and keys of client quotas.

use milena_client::admin::QuotaEntity;

/// The types of an entity's parts.
pub const ENTITY_TYPES: [&str; 3] = ["user", "client-id", "ip"];

/// The keys of all client quotas.
pub const QUOTA_KEYS: [&str; 5] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
];

/// Builds an entity from the name, and the choice of the default, for each of [`ENTITY_TYPES`]. It may be empty.
///
/// # Errors
/// The index of the first type that has both.
pub fn entity(parts: [(Option<&str>, bool); 3]) -> Result<QuotaEntity, usize> {
    let mut entity = QuotaEntity::new();
    for (index, part) in parts.into_iter().enumerate() {
        match part {
            (None, false) => {}
            (Some(_), true) => return Err(index),
            (name, _) => drop(entity.insert(ENTITY_TYPES[index].to_owned(), name.map(str::to_owned))),
        }
    }
    Ok(entity)
}
