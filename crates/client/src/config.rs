//! Settings that all parts of a client share: bootstrap addresses, timeouts and backoffs.

use std::net::Ipv6Addr;
use std::time::Duration;

use milena_security::sasl::BearerToken;
use milena_security::{ClientSecurity, Properties, Protocol};

use crate::backoff::Backoff;
use crate::client::Client;
use crate::environment::Environment;
use crate::error::Error;
use crate::settings::{either, millis, number, set_by_name};

/// Default port of an address without one.
const PORT: u16 = 9092;

/// A client's settings.
#[derive(Debug, Clone)]
pub(crate) struct ClientConfig {
    pub(crate) bootstrap: Vec<(String, u16)>,
    /// Whether the bootstrap addresses are controllers. If so, all requests go to controllers.
    pub(crate) controllers: bool,
    /// Whether `client.dns.lookup` is `resolve_canonical_bootstrap_servers_only`.
    pub(crate) canonical_bootstrap: bool,
    pub(crate) client_id: String,
    pub(crate) handshake_id: Option<String>,
    pub(crate) request_timeout: Duration,
    pub(crate) api_timeout: Duration,
    pub(crate) retry_backoff: Backoff,
    pub(crate) reconnect_backoff: Backoff,
    /// Grows with the failed attempts to connect to a node.
    pub(crate) connect_timeout: Backoff,
    /// Whether `metadata.recovery.strategy` is `rebootstrap`.
    pub(crate) rebootstrap: bool,
    pub(crate) rebootstrap_trigger: Duration,
    pub(crate) metadata_max_age: Duration,
    pub(crate) connections_max_idle: Duration,
    pub(crate) max_response: usize,
    pub(crate) send_buffer: Option<u32>,
    pub(crate) receive_buffer: Option<u32>,
    pub(crate) protocol: Protocol,
    pub(crate) security_properties: Properties,
}

impl Default for ClientConfig {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self {
            bootstrap: Vec::new(),
            controllers: false,
            canonical_bootstrap: false,
            client_id: "milena".to_owned(),
            handshake_id: None,
            request_timeout: ms(30_000),
            api_timeout: ms(60_000),
            retry_backoff: Backoff { first: ms(100), max: ms(1000) },
            reconnect_backoff: Backoff { first: ms(50), max: ms(1000) },
            connect_timeout: Backoff { first: ms(10_000), max: ms(30_000) },
            rebootstrap: true,
            rebootstrap_trigger: ms(300_000),
            metadata_max_age: ms(300_000),
            connections_max_idle: ms(540_000),
            max_response: 100_000_000,
            send_buffer: None,
            receive_buffer: None,
            protocol: Protocol::default(),
            security_properties: Properties::default(),
        }
    }
}

/// Builds a [`Client`]. Each setting has a method, and Kafka's name for [`set`](Self::set) and
/// [`properties`](Self::properties).
///
/// | setting | default | meaning |
/// |---|---|---|
/// | `bootstrap.servers` | | initial brokers, as a comma-separated list of `host:port` |
/// | `bootstrap.controllers` | | the same for a client that connects directly to the controllers; it sees no brokers or topics |
/// | `client.id` | `milena` | identifies the client in the server's logs and quotas |
/// | `request.timeout.ms` | 30000 | timeout for one request, after which its connection is closed |
/// | `default.api.timeout.ms` | 60000 | timeout for a call, including retries |
/// | `retry.backoff.ms`, `retry.backoff.max.ms` | 100, 1000 | delay before a retry, doubled each time [with one exception](Self::retry_backoff) |
/// | `reconnect.backoff.ms`, `reconnect.backoff.max.ms` | 50, 1000 | delay before reconnecting to a broker, doubled each time |
/// | `socket.connection.setup.timeout.ms`, `socket.connection.setup.timeout.max.ms` | 10000, 30000 | how long one address may take to accept a connection and respond, doubled after each failure |
/// | `client.dns.lookup` | `use_all_dns_ips` | or `resolve_canonical_bootstrap_servers_only`, with which `build` blocks to replace each bootstrap host by the canonical names of its addresses, for TLS and Kerberos. With both, a name is resolved for each connection and all its addresses are tried |
/// | `metadata.recovery.strategy` | `rebootstrap` | or `none`: whether the client returns to `bootstrap.servers` when no known broker responds, or a broker requires it |
/// | `metadata.recovery.rebootstrap.trigger.ms` | 300000 | the longest wait for the known brokers before a rebootstrap |
/// | `metadata.max.age.ms` | 300000 | maximum age of cached metadata |
/// | `connections.max.idle.ms` | 540000 | idle time after which a connection is closed |
/// | `receive.message.max.bytes` | 100000000 | maximum response size |
/// | `send.buffer.bytes`, `receive.buffer.bytes` | -1 | socket buffer sizes; -1 uses the OS default |
/// | `security.protocol` | `PLAINTEXT` | or `SSL`, `SASL_PLAINTEXT`, `SASL_SSL` |
/// | `ssl.truststore.location`, `.password`, `.type`, `.certificates` | the system's authorities | the trusted certificates, as JKS, PKCS12 or PEM |
/// | `ssl.keystore.location`, `.password`, `.type`, `.key`, `.certificate.chain`, `ssl.key.password` | | the client's certificate and key |
/// | `ssl.endpoint.identification.algorithm` | `https` | empty disables the verification of host names |
/// | `ssl.enabled.protocols`, `ssl.protocol`, `ssl.cipher.suites` | TLS 1.2 and 1.3 | restrict the versions and suites |
/// | `sasl.mechanism` | `GSSAPI` | also `PLAIN`, `SCRAM-SHA-256`, `SCRAM-SHA-512` or `OAUTHBEARER` |
/// | `sasl.jaas.config` | | Kafka's login module with the options `username` and `password`, or `Krb5LoginModule` with a keytab or ticket cache |
/// | `sasl.kerberos.service.name` | | the first component of the brokers' Kerberos principals |
/// | `sasl.oauthbearer.token.endpoint.url`, `.client.credentials.client.id`, `.client.credentials.client.secret`, `.scope` | | a `file:` with the token, or a provider for the client credentials grant |
#[derive(Debug, Clone, Default)]
pub struct ClientBuilder {
    servers: String,
    config: ClientConfig,
    token: Option<BearerToken>,
}

impl ClientBuilder {
    /// Sets the initial brokers, as a comma-separated list of `host:port`. The port defaults to 9092.
    #[must_use]
    pub fn bootstrap_servers(mut self, servers: &str) -> Self {
        servers.clone_into(&mut self.servers);
        self.config.controllers = false;
        self
    }

    /// Sets the id that identifies the client in the server's logs and quotas.
    #[must_use]
    pub fn client_id(mut self, id: impl Into<String>) -> Self {
        self.config.client_id = id.into();
        self
    }

    /// For Milena's console: the client id of the request that opens a connection.
    #[doc(hidden)]
    #[must_use]
    pub fn handshake_id(mut self, id: Option<String>) -> Self {
        self.config.handshake_id = id;
        self
    }

    /// For Milena's console: authenticates with OAUTHBEARER and this token, in place of the `sasl.*` settings.
    #[doc(hidden)]
    #[must_use]
    pub fn bearer_token(mut self, token: BearerToken) -> Self {
        self.token = Some(token);
        self
    }

    /// Sets the timeout for one request, after which its connection is closed. It also caps the wait for a broker's
    /// throttle time.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.config.request_timeout = timeout;
        self
    }

    /// Sets the timeout for a call, including retries.
    #[must_use]
    pub fn default_api_timeout(mut self, timeout: Duration) -> Self {
        self.config.api_timeout = timeout;
        self
    }

    /// Sets the initial and the maximum delay before a retry. The delay does not grow while the previous transaction is
    /// ending, except for the batches of a producer that limits its `retries`.
    #[must_use]
    pub fn retry_backoff(mut self, first: Duration, max: Duration) -> Self {
        self.config.retry_backoff = Backoff { first, max };
        self
    }

    /// Sets the initial and the maximum delay before reconnecting to a broker.
    #[must_use]
    pub fn reconnect_backoff(mut self, first: Duration, max: Duration) -> Self {
        self.config.reconnect_backoff = Backoff { first, max };
        self
    }

    /// Sets the initial timeout for establishing a connection.
    #[must_use]
    pub fn connection_setup_timeout(mut self, timeout: Duration) -> Self {
        self.config.connect_timeout.first = timeout;
        self
    }

    /// Sets the maximum age of cached metadata.
    #[must_use]
    pub fn metadata_max_age(mut self, age: Duration) -> Self {
        self.config.metadata_max_age = age;
        self
    }

    /// Sets the idle time after which a connection is closed.
    #[must_use]
    pub fn connections_max_idle(mut self, idle: Duration) -> Self {
        self.config.connections_max_idle = idle;
        self
    }

    /// Sets the maximum response size, in bytes.
    #[must_use]
    pub fn max_response(mut self, bytes: usize) -> Self {
        self.config.max_response = bytes;
        self
    }

    set_by_name!("client", "a producer's");

    /// Sets one property by its Kafka name. Returns `false` if it is not a client property.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid value.
    pub fn property(&mut self, key: &str, value: &str) -> Result<bool, Error> {
        let value = value.trim_ascii();
        if ["bootstrap.servers", "bootstrap.controllers"].contains(&key) {
            let controllers = key == "bootstrap.controllers";
            // An empty list is Kafka's default for whichever of the two properties is unused.
            if !value.is_empty() || controllers == self.config.controllers {
                value.clone_into(&mut self.servers);
                self.config.controllers = controllers;
            }
            return Ok(true);
        }
        self.config.set(key, value)
    }

    /// Builds the client. Connections open on demand.
    ///
    /// # Errors
    /// [`Error::Config`] if there is no bootstrap address, one is invalid, or a TLS or SASL setting cannot be used.
    pub fn build(self) -> Result<Client, Error> {
        self.build_with(Environment::default())
    }

    /// Builds a client that uses the given network, wall clock and random seed, for example in a simulation.
    ///
    /// # Errors
    /// As [`build`](Self::build).
    pub fn build_with(mut self, mut environment: Environment) -> Result<Client, Error> {
        let servers = self.servers.split(',').map(str::trim).filter(|server| !server.is_empty());
        self.config.bootstrap = servers.map(address).collect::<Result<_, _>>()?;
        if self.config.bootstrap.is_empty() {
            return Err(Error::config("bootstrap.servers", "must contain at least one address"));
        }
        if self.config.canonical_bootstrap && environment.connector.is_none() {
            self.config.bootstrap = self.config.bootstrap.iter().flat_map(canonical_addresses).collect();
        }
        let security = match self.token {
            Some(token) => ClientSecurity::with_token(self.config.protocol, &self.config.security_properties, token),
            None => ClientSecurity::new(self.config.protocol, &self.config.security_properties),
        };
        environment.security = security.map_err(|error| Error::config(&error.key, error.reason))?;
        Ok(Client::new(self.config, environment))
    }
}

impl ClientConfig {
    /// Returns whether the property is known.
    fn set(&mut self, key: &str, value: &str) -> Result<bool, Error> {
        match key {
            "client.id" => self.client_id = value.to_owned(),
            "request.timeout.ms" => self.request_timeout = millis(key, value)?,
            "default.api.timeout.ms" => self.api_timeout = millis(key, value)?,
            "retry.backoff.ms" => self.retry_backoff.first = millis(key, value)?,
            "retry.backoff.max.ms" => self.retry_backoff.max = millis(key, value)?,
            "reconnect.backoff.ms" => self.reconnect_backoff.first = millis(key, value)?,
            "reconnect.backoff.max.ms" => self.reconnect_backoff.max = millis(key, value)?,
            "socket.connection.setup.timeout.ms" => self.connect_timeout.first = millis(key, value)?,
            "socket.connection.setup.timeout.max.ms" => self.connect_timeout.max = millis(key, value)?,
            "client.dns.lookup" => {
                self.canonical_bootstrap =
                    !either(key, value, ["use_all_dns_ips", "resolve_canonical_bootstrap_servers_only"])?;
            }
            "metadata.recovery.strategy" => self.rebootstrap = either(key, value, ["rebootstrap", "none"])?,
            "metadata.recovery.rebootstrap.trigger.ms" => self.rebootstrap_trigger = millis(key, value)?,
            "metadata.max.age.ms" => self.metadata_max_age = millis(key, value)?,
            "connections.max.idle.ms" => self.connections_max_idle = idle(key, value)?,
            "receive.message.max.bytes" => self.max_response = number(key, value, 1024..=i32::MAX as usize)?,
            "send.buffer.bytes" => self.send_buffer = buffer(key, value)?,
            "receive.buffer.bytes" => self.receive_buffer = buffer(key, value)?,
            "security.protocol" => {
                let unknown =
                    || Error::config(key, format!("`{value}` is not PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"));
                self.protocol = Protocol::from_name(value).ok_or_else(unknown)?;
            }
            _ if ClientSecurity::reads(key) => self.security_properties.set(key, value),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// The hosts behind an alias (KIP-235). A name that does not resolve yet stays as it is.
fn canonical_addresses((host, port): &(String, u16)) -> Vec<(String, u16)> {
    let mut addresses: Vec<_> = milena_security::canonical_names(host).map(|name| (name, *port)).collect();
    addresses.dedup();
    if addresses.is_empty() { vec![(host.clone(), *port)] } else { addresses }
}

/// Parses host and port, and strips the brackets of an IPv6 address. As in Kafka, an empty host means localhost, and
/// the brackets are optional before a port. But text that is a valid IPv6 address as a whole has no port, except for
/// `::1:PORT`.
fn address(text: &str) -> Result<(String, u16), Error> {
    let is_ipv6 = |host: &str| host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
    let rest = text.rsplit_once("://").map_or(text, |(_, rest)| rest);
    let has_port_after_zone = rest.split_once('%').is_some_and(|(_, zone)| zone.contains(':'));
    let precedes_port = |host: &str| is_ipv6(host) && (has_port_after_zone || !is_ipv6(rest));
    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') || precedes_port(host) => (host, Some(port)),
        // No host has an address in `::1:0/112`.
        Some(("::1", port)) if port.parse::<u16>().is_ok() => ("::1", Some(port)),
        _ => (rest, None),
    };
    let host = if host.is_empty() && port.is_some() { "localhost" } else { host };
    let port = port.map_or(Some(PORT), |port| port.parse().ok());
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    match port {
        Some(port) if !bare.is_empty() => Ok((bare.to_owned(), port)),
        _ => Err(Error::config("bootstrap.servers", format!("`{text}` is not a valid host:port"))),
    }
}

/// Parses an idle timeout. A negative value disables it.
fn idle(key: &str, value: &str) -> Result<Duration, Error> {
    let ms: i64 = number(key, value, i64::MIN..=i64::MAX)?;
    Ok(u64::try_from(ms).map_or(Duration::from_secs(u64::from(u32::MAX)), Duration::from_millis))
}

fn buffer(key: &str, value: &str) -> Result<Option<u32>, Error> {
    number(key, value, -1..=i32::MAX).map(|bytes| u32::try_from(bytes).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_properties_are_ignored_and_invalid_values_rejected() {
        let properties = [("bootstrap.servers", "a:1, b"), ("acks", "all"), ("retry.backoff.ms", "7")];
        let builder = ClientBuilder::default().properties(properties).unwrap();
        assert_eq!(builder.servers, "a:1, b");
        assert_eq!(builder.config.retry_backoff.first, Duration::from_millis(7));
        assert!(ClientBuilder::default().set("acks", "all").is_err());
        assert!(ClientBuilder::default().set("request.timeout.ms", "soon").is_err());
        assert!(ClientBuilder::default().build().is_err());
        assert!(ClientBuilder::default().bootstrap_servers("host:port").build().is_err());
    }

    #[test]
    fn addresses_may_be_ipv6_or_have_no_port() {
        assert_eq!(address("[::1]:19092").unwrap(), ("::1".to_owned(), 19092));
        assert_eq!(address("::1").unwrap(), ("::1".to_owned(), 9092));
        assert_eq!(address("PLAINTEXT://host:7").unwrap(), ("host".to_owned(), 7));
    }

    #[test]
    fn a_bare_ipv6_address_has_the_default_port() {
        for text in ["2001:db8::1:a", "2001:db8::1:2", "2001:db8::1:9092", "fe80::1:2%lo", "::ffff:192.0.2.1", "::1:a"]
        {
            assert_eq!(address(text).unwrap(), (text.to_owned(), 9092));
        }
    }

    /// Hosts and ports are those of `Utils.getHost` and `Utils.getPort` in Apache Kafka 4.4.0, where an empty host is loopback.
    #[test]
    fn addresses_are_split_as_in_kafka() {
        for (text, host, port) in [
            ("::1:9092", "::1", 9092),
            ("2001:db8::1:19092", "2001:db8::1", 19092),
            ("2001:db8:0:0:0:0:0:1:9092", "2001:db8:0:0:0:0:0:1", 9092),
            ("PLAINTEXT://[::1]:9092", "::1", 9092),
            ("[fe80::1%lo]:9", "fe80::1%lo", 9),
            ("fe80::1%lo:9", "fe80::1%lo", 9),
            ("my_l.x-y://h_1:9", "h_1", 9),
            ("://h:09", "h", 9),
            ("[h]:9", "h", 9),
            ("h.:9", "h.", 9),
            (":9", "localhost", 9),
        ] {
            assert_eq!(address(text).unwrap(), (host.to_owned(), port), "{text}");
        }
    }

    #[test]
    fn values_may_have_blanks_and_any_letter_case() {
        let properties = [
            ("bootstrap.servers", " a:1 ,, b:2, \t"),
            ("bootstrap.controllers", " "),
            ("client.id", "shop \t"),
            ("request.timeout.ms", "+5000 \t"),
            ("security.protocol", "plaintext \t"),
            ("client.dns.lookup", "resolve_canonical_bootstrap_servers_only "),
            ("metadata.recovery.strategy", "NONE "),
        ];
        let without_dns = Environment::default().connector(|_, _| async { Ok(tokio::io::empty()) });
        let client = ClientBuilder::default().properties(properties).unwrap().build_with(without_dns).unwrap();
        let config = client.config();
        assert_eq!(config.bootstrap, [("a".to_owned(), 1), ("b".to_owned(), 2)]);
        assert_eq!((&*config.client_id, config.request_timeout), ("shop", Duration::from_secs(5)));
        assert!(!config.controllers && !config.rebootstrap && config.canonical_bootstrap);
        assert!(ClientBuilder::default().set("client.dns.lookup", "default").is_err());
    }
}
