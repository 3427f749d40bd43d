//! Connects a node's console and its REST proxy to its audit log.

use std::sync::Arc;

use milena_audit::{Actor, AuditLog, Via};
use milena_http::Request;
use milena_node::http_client_address;

pub(super) struct HttpAudit {
    pub(super) log: Arc<AuditLog>,
    pub(super) via: Via,
}

impl HttpAudit {
    fn caller(&self, request: &Request) -> Actor {
        Actor::new(&self.log, self.via.clone(), Some(http_client_address(&self.log, request)))
    }
}

impl milena_console::Audit for HttpAudit {
    fn stamp(&self, request: &Request) -> Option<String> {
        self.log.stamp(http_client_address(&self.log, request))
    }

    fn login_failed(&self, request: &Request, user: &str, reason: &str) {
        self.caller(request).login_failed(user, None, reason);
    }

    fn denied(&self, request: &Request, user: Option<&str>) {
        let visitor = self.caller(request).with_principal(user.map(|name| format!("User:{name}")));
        visitor.access_denied(("page", request.uri().path()), "write");
    }
}

impl milena_rest::Audit for HttpAudit {
    fn stamp(&self, request: &Request) -> Option<String> {
        milena_console::Audit::stamp(self, request)
    }

    fn login_failed(&self, request: &Request, user: &str, reason: &str) {
        milena_console::Audit::login_failed(self, request, user, reason);
    }
}
