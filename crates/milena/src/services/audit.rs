//! Passes the failed TLS handshakes of an HTTP listener to the audit log.

use std::sync::{Arc, OnceLock};

use milena_audit::{Actor, AuditLog, Via};
use milena_http::TlsFailureHook;
use milena_node::Node;

/// Stands for the audit log of a listener, which opens before its node has one.
#[derive(Default)]
pub struct TlsAudit(Arc<OnceLock<Arc<AuditLog>>>);

impl TlsAudit {
    /// The hook for the listener.
    pub fn hook(&self, via: Via) -> TlsFailureHook {
        let log = Arc::clone(&self.0);
        Arc::new(move |peer, error| {
            if let Some(log) = log.get() {
                Actor::new(log, via.clone(), Some(peer.ip())).login_failed("", Some("TLS"), &error.to_string());
            }
        })
    }

    /// Starts to record, if the node has an audit log.
    pub fn attach(&self, node: &Node) {
        if let Some(log) = node.audit_log() {
            self.0.get_or_init(|| log);
        }
    }
}
