//! What broker and controller listeners share: the API registry, access rules, costs, quotas, and the dispatch of requests to
//! handlers.

mod access;
mod audit;
mod authenticator;
mod budget;
pub mod clients;
mod cost;
mod dispatch;
mod error;
mod handler;
mod header;
mod metrics;
mod origin;
mod policies;
mod quotas;
#[cfg(test)]
mod reactor_tests;
mod registry;
mod request;
pub mod request_log;
mod session;
mod stall;
mod throttle;

pub use access::{Access, Guarded};
pub use budget::{ResponseBudget, YieldBudget};
pub use cost::{Cost, MAX_INLINE_ITEMS, Pool, Pools};
pub use dispatch::Dispatch;
pub use error::RequestError;
pub use handler::{FromServices, Handler, HandlerFuture, defer, frame, later, run_on};
pub use header::{Header, note_errors, write_response};
pub use metrics::{RequestMetrics, RequestTotals, is_failure};
pub use milena_acl::Operation;
pub use milena_security::sasl::TokenSecret;
pub use policies::Policies;
pub use registry::{Api, ApiSpec, ListenerKind, Route};
pub use request::{Call, OwnedRequest};
pub use session::{Principal, Session};
pub use throttle::Throttle;
