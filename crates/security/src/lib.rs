//! TLS and SASL from Kafka's settings, for the server and the client. The crate reads stores and JAAS files, and builds
//! rustls configurations and SASL state machines. It logs nothing, and connects only to an HTTP server or a KDC.

mod asn1;
mod certificate;
mod client;
mod dns;
mod expiry;
pub mod http;
mod jvm;
mod listener;
#[cfg(test)]
mod mapping_table;
mod node;
mod properties;
pub mod sasl;
#[cfg(test)]
mod seeded;
mod store;
mod tls;

pub use certificate::Certificate;
pub use client::ClientSecurity;
pub use dns::canonical_names;
pub use expiry::UsedCertificate;
pub use jvm::system_property;
pub use listener::{CertificateProblem, ListenerSpec, SecuredListener, Severity, Target};
pub use node::NodeSecurity;
pub use properties::{Properties, Protocol, SecurityError, read_file};
pub use store::inline_stores;
pub use tls::{PrincipalError, ServerTls, explain, for_host};
