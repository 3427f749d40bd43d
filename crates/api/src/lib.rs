//! What broker and controller listeners share: the API registry, access rules, and the dispatch of requests to
//! handlers.

mod access;
mod authenticator;
mod budget;
mod dispatch;
mod error;
mod handler;
mod header;
mod registry;
mod request;
pub mod request_log;
mod session;

pub use access::{Access, Authorizer, Operation};
pub use budget::{ResponseBudget, YieldBudget};
pub use dispatch::Dispatch;
pub use error::RequestError;
pub use handler::{FromServices, Handler, HandlerFuture, defer, frame, later, run_on};
pub use header::{Header, write_response};
pub use registry::{Api, ApiSpec, ListenerKind, Route};
pub use request::{Call, OwnedRequest};
pub use session::{Principal, Session};
