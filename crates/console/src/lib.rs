//! The web console: server-rendered pages that act on a cluster through the Kafka API, as the logged-in user.
//!
//! Only a rebalance and the upkeep of a login send requests on their own. An open page polls its own URL, and each poll
//! adds a sample to the session's charts.

mod access_token;
mod audit;
mod chart;
mod cluster;
mod console;
mod context;
mod cookie;
mod direction;
mod error;
mod figures;
mod guard;
mod history;
mod internal_topics;
mod lockout;
mod oidc;
mod options;
mod pages;
mod params;
mod place;
mod prefix;
mod rebalance;
mod records;
mod router;
mod secret_path;
mod session;
mod status;

pub use audit::Audit;
pub use console::{Connect, Console};
pub use oidc::{ClientSecret, OidcError, OidcProvider, OidcSettings};
pub use options::{LocalNode, Options, Segment};
pub use prefix::{PathPrefix, PrefixError};
