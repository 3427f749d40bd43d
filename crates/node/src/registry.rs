//! Connects the schema registry to the broker. Neither crate depends on the other.

mod access;
mod audit;
mod authenticator;
mod handler;
mod rights;
mod validation;

pub use access::RegistryAccess;
pub(crate) use handler::handler;
pub(crate) use validation::Validation;
