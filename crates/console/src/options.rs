//! The console's settings, and the data that it takes from the node that serves it.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_client::ClientBuilder;
use milena_http::Request;
use milena_memory::{Budget, Share, Use};
use milena_schema::{Codec, RegistryClient};

use crate::audit::Audit;
use crate::oidc::OidcProvider;

/// The settings of a console for one cluster.
#[derive(Clone)]
pub struct Options {
    /// The connection to the cluster. Every visitor gets the credentials that it holds.
    pub client: ClientBuilder,
    /// The listener's SASL mechanisms. If there are any, every visitor logs in.
    pub login: Vec<String>,
    /// Where visitors can log in for OAUTHBEARER, which must be in `login`.
    pub oidc: Option<Arc<OidcProvider>>,
    /// Rejects every change to the cluster.
    pub read_only: bool,
    /// The names that the `Host` header may have, besides `localhost` and IP addresses. Behind a proxy, forms may come
    /// from these.
    pub hosts: Vec<String>,
    /// The schema registry. With `SASL_INHERIT`, a visitor who logs in uses it with that login.
    pub registry: Option<Arc<RegistryClient>>,
    /// Schemas of values by topic, which take precedence over the registry.
    pub schemas: BTreeMap<String, Codec>,
    /// The node that serves the console, if it is a broker of the cluster.
    pub node: Option<Arc<dyn LocalNode>>,
    /// The audit log of the node that serves the console.
    pub audit: Option<Arc<dyn Audit>>,
    /// The memory of the process. The clusters of one console share it.
    pub memory: Budget,
}

impl Options {
    /// A console without login or schemas that can change the cluster.
    pub fn new(client: ClientBuilder) -> Self {
        Self {
            client,
            login: Vec::new(),
            oidc: None,
            read_only: false,
            hosts: Vec::new(),
            registry: None,
            schemas: BTreeMap::new(),
            node: None,
            audit: None,
            memory: Budget::default(),
        }
    }

    pub(crate) fn read_memory(&self) -> &Share {
        self.memory.share(Use::HttpReads)
    }

    pub(crate) fn write_memory(&self) -> &Share {
        self.memory.share(Use::HttpWrites)
    }

    pub(crate) fn stamp(&self, request: &Request) -> Option<String> {
        self.audit.as_ref()?.stamp(request)
    }
}

/// Data that the Kafka API lacks. The console checks the visitor's ACLs before it shows any.
pub trait LocalNode: Send + Sync {
    /// The node id.
    fn id(&self) -> i32;
    /// The segments of the node's replica, oldest first, or `None` if it has no replica. May block.
    fn segments(&self, topic: &str, partition: i32) -> Option<Vec<Segment>>;
}

/// A segment of a replica.
#[derive(Debug, Clone, Copy)]
pub struct Segment {
    /// The offset in its file name.
    pub base_offset: i64,
    /// The size of its `.log` file.
    pub bytes: u64,
    /// Its largest timestamp, in milliseconds since the epoch.
    pub max_timestamp: Option<i64>,
}
