//! For servers that act with their callers' credentials: the console and the REST proxy.

use std::time::Duration;

use milena_client::admin::ScramMechanism;
use milena_client::{Client, ClientBuilder, Connection, Error, Target};
use milena_memory::Share;
use tokio::time::{sleep, timeout};

use crate::users::password_login;

/// Limit on the logins of one console or proxy.
pub const MAX_LOGINS: usize = 64;
/// About the memory of a login's Kafka clients, with their connections to a few brokers.
pub const LOGIN_BYTES: usize = 128 << 10;
/// The longest pause between two checks of a login, and the timeout of one.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest pause after a check that has succeeded, and after one that has failed.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A login is suspended this long after its last successful check began. Work in progress then ends within the minute.
pub const MAX_UNCHECKED: Duration = Duration::from_secs(45);

/// How many logins fit an eighth of `memory`.
pub fn max_logins(memory: &Share) -> usize {
    MAX_LOGINS.min(memory.limit() / 8 / LOGIN_BYTES)
}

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

/// Checks a client's credentials, and returns the connection that has logged in. That takes a new one, because a broker keeps
/// the open ones of a user whose password has changed.
///
/// # Errors
/// The cluster [rejects](is_rejection) them, or cannot be reached.
pub async fn check(client: &Client) -> Result<Connection, Error> {
    let admin = client.admin().detached();
    let connected = timeout(CHECK_INTERVAL, admin.client().connection(Target::Any)).await;

    let late = |_| Error::Timeout { what: "the check of a login".to_owned(), after: CHECK_INTERVAL, last: None };
    connected.map_err(late)?
}

/// The schedule of a login's checks. It keeps the connection of the last successful one, which the broker closes as soon as
/// the user is deleted.
pub struct Checks {
    connection: Connection,
    has_failed: bool,
}

impl Checks {
    /// Begins with a connection that has just logged in.
    pub fn new(connection: Connection) -> Self {
        Self { connection, has_failed: false }
    }

    /// Waits until the next check is due.
    pub async fn due(&self) {
        let pause = if self.has_failed { RETRY_PAUSE } else { MIN_PAUSE };
        let closed = async {
            sleep(pause).await;
            self.connection.closed().await;
        };
        _ = timeout(CHECK_INTERVAL, closed).await;
    }

    /// Runs a [`check`].
    ///
    /// # Errors
    /// Those of the check.
    pub async fn run(&mut self, client: &Client) -> Result<(), Error> {
        let checked = check(client).await;
        self.has_failed = checked.is_err();
        self.connection = checked?;
        Ok(())
    }
}

/// Whether a broker has refused the credentials or their mechanism.
pub fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Authentication { .. }) && !error.is_tls_failure()
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use milena_protocol::messages::ApiVersionsResponse;
    use milena_protocol::{Writer, framing};
    use tokio::time::{Instant, pause, resume};

    use super::*;

    /// Completes the handshake of one connection.
    fn accept(listener: &TcpListener) -> TcpStream {
        let (mut socket, _) = listener.accept().unwrap();
        let mut prefix = [0; 4];
        socket.read_exact(&mut prefix).unwrap();
        let mut frame = vec![0; u32::from_be_bytes(prefix) as usize];
        socket.read_exact(&mut frame).unwrap();

        let (header, _) = framing::decode_request_header(&frame).unwrap();
        let mut out = Writer::new();
        let response = ApiVersionsResponse::default();
        framing::encode_response(&mut out, header.correlation_id, header.request_api_version, &response).unwrap();
        socket.write_all(&out.into_bytes()).unwrap();
        socket
    }

    async fn time_until_due(checks: &Checks) -> Duration {
        pause();
        let started = Instant::now();
        checks.due().await;
        let elapsed = started.elapsed();
        resume();
        elapsed
    }

    #[tokio::test]
    async fn a_login_is_checked_again_as_soon_as_the_broker_closes_its_connection() {
        milena_testkit::wait::arm_watchdog();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = Client::builder().bootstrap_servers(&listener.local_addr().unwrap().to_string()).build().unwrap();
        let broker = std::thread::spawn(move || accept(&listener));
        let checks = Checks::new(check(&client).await.unwrap());
        let socket = broker.join().unwrap();
        assert!(time_until_due(&checks).await >= CHECK_INTERVAL);

        drop(socket);
        checks.connection.closed().await;
        assert!(time_until_due(&checks).await < 2 * MIN_PAUSE);
    }
}
