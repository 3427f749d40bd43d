//! The quorum of a node together with the controller listeners that serve it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use milena_audit::AuditWriter;
use milena_config::BrokerConfig;
use milena_io::Rng;
use milena_memory::Use;
use milena_metadata::Update;
use milena_net::Server;
use milena_protocol::Uuid;
use milena_quorum::MetadataLog;
use milena_runtime::Env;
use tokio::sync::mpsc;

use crate::controller_apis::{ControllerApis, ControllerListener};
use crate::error::NodeError;
use crate::quorum::Quorum;

/// How long shutdown waits for the last responses to be sent.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The part of a node that every role has: its replica of the metadata log, and on a controller the listeners.
pub(crate) struct QuorumMember {
    pub(crate) quorum: Quorum,
    pub(crate) apis: ControllerApis,
    /// The random id of this process.
    pub(crate) incarnation_id: Uuid,
    server: Option<Server>,
    /// Dropped after all listeners, so that it writes their last lines.
    _audit_writer: Option<AuditWriter>,
}

impl QuorumMember {
    /// Also returns the committed metadata, as [`Quorum::start`] does.
    ///
    /// # Errors
    /// When the audit log, the quorum or the listener's reactor cannot be started. Nothing is left running then.
    pub(crate) async fn start(
        env: &Env,
        config: &BrokerConfig,
        log: MetadataLog,
        cluster_id: &str,
        listener: Option<ControllerListener>,
    ) -> Result<(Self, mpsc::Receiver<Update>), NodeError> {
        let writer = AuditWriter::start(config, env.memory(Use::Audit))?;
        let audit = writer.as_ref().map(|writer| Arc::clone(&writer.log));
        let incarnation_id = Uuid::random(|bytes| env.rng().fill(bytes));
        let (quorum, updates) =
            Quorum::start(env, log, config.clone(), cluster_id.to_owned(), incarnation_id, listener.is_some(), audit)?;
        let apis = ControllerApis::new(&quorum, config, cluster_id, env);
        match listener.map(|listener| listener.start(&apis)).transpose() {
            Ok(server) => Ok((Self { quorum, apis, incarnation_id, server, _audit_writer: writer }, updates)),
            Err(error) => {
                // The listener's error is the one to report.
                _ = quorum.stop().await;
                Err(error.into())
            }
        }
    }

    /// Names and addresses of the open controller listeners.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        self.server.iter().flat_map(Server::local_addrs).map(|(name, address)| (&**name, *address))
    }

    /// Stops without notifying the other voters.
    pub(crate) async fn kill(self) {
        if let Some(server) = self.server {
            server.shutdown(Duration::ZERO).await;
        }
        self.quorum.kill().await;
    }

    /// Leaves the quorum first, which ends the fetches that wait on the listeners.
    ///
    /// # Errors
    /// As [`Quorum::stop`].
    pub(crate) async fn stop(self) -> Result<(), NodeError> {
        let stopped = self.quorum.stop().await;
        if let Some(server) = self.server {
            server.shutdown(STOP_TIMEOUT).await;
        }
        Ok(stopped?)
    }
}
