//! Single sign-on with OpenID Connect's authorization code flow. Access and refresh tokens never reach the browser.

mod attempt;
mod grant;
mod key_rotation;
mod logouts;
mod provider;
mod settings;
mod tokens;

pub(crate) use attempt::{Attempt, MAX_ATTEMPT_SECONDS};
pub(crate) use grant::Grant;
pub(crate) use key_rotation::KEY_FETCH_TIME;
pub(crate) use logouts::Logouts;
pub use provider::OidcProvider;
pub(crate) use settings::CALLBACK;
pub use settings::{ClientSecret, OidcError, OidcSettings};
pub(crate) use tokens::Tokens;
