//! The names of the protocol's codes.

pub(crate) fn resource_type(code: i8) -> &'static str {
    name(code, "any topic group cluster transactional_id delegation_token user")
}

pub(crate) fn pattern_type(code: i8) -> &'static str {
    name(code, "any match literal prefixed")
}

pub(crate) fn operation(code: i8) -> &'static str {
    const NAMES: &str = "any all read write create delete alter describe cluster_action describe_configs alter_configs \
                         idempotent_write create_tokens describe_tokens two_phase_commit";
    name(code, NAMES)
}

pub(crate) fn permission(code: i8) -> &'static str {
    name(code, "any deny allow")
}

pub(crate) fn scram_mechanism(code: i8) -> &'static str {
    name(code, "SCRAM-SHA-256 SCRAM-SHA-512")
}

/// `names` begin with that of code 1.
fn name(code: i8, names: &'static str) -> &'static str {
    names.split(' ').zip(1..).find(|(_, own)| *own == code).map_or("unknown", |(name, _)| name)
}
