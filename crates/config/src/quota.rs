//! Validates client quota entities, keys and values.

use crate::error::AlterError;

/// Quota keys for users and client ids, and whether each allows fractional values.
const CLIENT_KEYS: [(&str, bool); 4] = [
    ("consumer_byte_rate", false),
    ("controller_mutation_rate", true),
    ("producer_byte_rate", false),
    ("request_percentage", true),
];

/// The quota key for IP addresses.
const IP_KEY: &str = "connection_creation_rate";

/// Validates one quota change. `entity` lists types and names, with `None` for the default entity. A `value` of `None`
/// removes the quota.
///
/// The caller must check that an IP address resolves.
///
/// # Errors
/// INVALID_REQUEST with Kafka's message.
pub fn validate(entity: &[(&str, Option<&str>)], key: &str, value: Option<f64>) -> Result<(), AlterError> {
    validate_entity(entity)?;
    let of_ip = entity.iter().any(|(kind, _)| *kind == "ip");
    let fraction = match (of_ip, CLIENT_KEYS.iter().find(|(name, _)| *name == key)) {
        (false, Some((_, fraction))) => *fraction,
        (true, _) if key == IP_KEY => false,
        _ => return Err(AlterError::InvalidRequest(format!("Invalid configuration key {key}"))),
    };
    match value {
        Some(v) if v <= 0.0 => Err(AlterError::InvalidRequest(format!("Quota {key} must be greater than 0"))),
        Some(v) if !fraction && v.fract() > 1e-6 => {
            Err(AlterError::InvalidRequest(format!("{key} cannot be a fractional value.")))
        }
        _ => Ok(()),
    }
}

/// Validates an entity's types and names.
///
/// # Errors
/// INVALID_REQUEST with Kafka's message.
pub fn validate_entity(entity: &[(&str, Option<&str>)]) -> Result<(), AlterError> {
    let reject = |message: String| Err(AlterError::InvalidRequest(message));
    if entity.is_empty() {
        return reject("Invalid empty client quota entity".to_owned());
    }
    if let Some((kind, _)) = entity.iter().find(|(kind, _)| !matches!(*kind, "user" | "client-id" | "ip")) {
        return reject(format!("Unhandled client quota entity type: {kind}"));
    }
    if let Some((kind, _)) = entity.iter().find(|(_, name)| *name == Some("")) {
        return reject(format!("Empty {kind} not supported"));
    }
    if entity.len() > 1 && entity.iter().any(|(kind, _)| *kind == "ip") {
        return reject(
            "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId".to_owned(),
        );
    }
    Ok(())
}
