//! For servers that act with their callers' credentials: the console and the REST proxy.

use std::time::Duration;

use milena_client::admin::ScramMechanism;
use milena_client::{Client, ClientBuilder, Error, Target};

use crate::users::password_login;

/// The pause between two checks of a login, and the timeout of one.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A login is suspended this long after its last successful check began. Work in progress then ends within the minute.
pub const MAX_UNCHECKED: Duration = Duration::from_secs(45);

/// A listener's mechanisms that take a password. SCRAM is first, because it does not send the password.
pub fn password_mechanisms(enabled: &[String]) -> Vec<&'static str> {
    let known = [ScramMechanism::Sha512.name(), ScramMechanism::Sha256.name(), "PLAIN"];
    known.into_iter().filter(|name| enabled.iter().any(|it| it.eq_ignore_ascii_case(name))).collect()
}

/// Gives a client these credentials.
///
/// # Errors
/// The client does not take them.
pub fn with_password(
    mut client: ClientBuilder,
    mechanism: &str,
    user: &str,
    password: &str,
) -> Result<ClientBuilder, Error> {
    client.property("sasl.mechanism", mechanism)?;
    client.property("sasl.jaas.config", &password_login(mechanism, user, password))?;
    Ok(client)
}

/// Checks a client's credentials. That takes a new connection, because a broker keeps the open ones of a changed or deleted
/// user.
///
/// # Errors
/// The cluster [rejects](is_rejection) them, or cannot be reached.
pub async fn check(client: &Client) -> Result<(), Error> {
    let admin = client.admin().detached();
    let connected = tokio::time::timeout(CHECK_INTERVAL, admin.client().connection(Target::Any)).await;
    admin.client().close(Duration::ZERO).await;

    let timeout = |_| Error::Timeout { what: "the check of a login".to_owned(), after: CHECK_INTERVAL, last: None };
    connected.map_err(timeout)?.map(drop)
}

/// Whether a broker has refused the credentials or their mechanism.
pub fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Authentication { .. }) && !error.is_tls_failure()
}
