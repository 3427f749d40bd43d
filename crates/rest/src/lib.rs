//! Records over HTTP: the produce half of the REST Proxy's v2 dialect, routes for raw bodies and for lines, and a read without state.
//! The proxy is an ordinary Kafka client with each caller's own credentials, so ACLs, quotas and validation apply unchanged.
//!
//! | module | contents |
//! |---|---|
//! | `proxy`, `site` | the checks of every request |
//! | `route` | the paths and their query |
//! | `logins`, `producer_ids` | a client for each set of credentials, and what outlasts it |
//! | `coding`, `format` | a body's compression and media type |
//! | `body`, `lines`, `json`, `records` | the two parsers, the spelling of JSON, and the records that they make |
//! | `schemas` | encodes those records with a schema |
//! | `produce`, `read`, `describe` | the routes |
//! | `delivery` | sends the records, and reports their outcomes |
//! | `shared`, `resources` | the memory and the threads that all requests share, and the end of the last requests |

mod body;
mod coding;
mod delivery;
mod describe;
mod error;
mod format;
mod json;
mod lines;
mod logins;
mod metrics;
mod produce;
mod producer_ids;
mod proxy;
mod read;
mod records;
mod resources;
mod route;
mod schemas;
mod shared;
mod site;

use std::sync::Arc;

use milena_client::ClientBuilder;
use milena_http::Request;
use milena_memory::Budget;
use milena_schema::RegistryClient;

pub use body::parse_for_fuzzing;
pub use metrics::Metrics;
pub use proxy::{Proxy, server_options};

/// How a proxy reaches its cluster.
pub struct Options {
    /// Without credentials.
    pub client: ClientBuilder,
    /// The SASL mechanisms of the cluster's listener. If there are any, every request needs a login.
    pub mechanisms: Vec<String>,
    /// The registry for the formats with a schema. It gets the caller's credentials too.
    pub registry: Option<Arc<RegistryClient>>,
    /// `auto.create.topics.enable`.
    pub creates_topics: bool,
    /// The names that a webhook's sender may have as its origin.
    pub hosts: Vec<String>,
    /// Whether the `Host` header must have one of them too, or an address.
    pub checks_host: bool,
    /// The node's memory.
    pub memory: Budget,
    /// The node's audit log.
    pub audit: Option<Arc<dyn Audit>>,
}

/// The proxy's part in the audit log. The brokers record denials.
pub trait Audit: Send + Sync {
    /// The proof for brokers that a connection only tries the login of this request, so that they do not record its failure.
    fn stamp(&self, request: &Request) -> Option<String>;
    /// Records a login that has failed with every mechanism.
    fn login_failed(&self, request: &Request, user: &str, reason: &str);
}
