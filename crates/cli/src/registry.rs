//! Finds the schema registry of a command: the configured one, or else the one that the cluster's brokers serve.

use std::net::{IpAddr, ToSocketAddrs};

use anyhow::{Context, Result, anyhow, ensure};
use milena_client::Admin;
use milena_client::admin::{BrokerDescription, ConfigResource, ResourceType};
use milena_schema::{RegistryClient, SchemaError};

use crate::connect::{self, Connection, Properties, REGISTRY_KEY, pairs};
use crate::failure::usage;

const LISTENER: &str = "milena.registry.listener";
const TLS_PREFIX: &str = "schema.registry.ssl.";

/// A client of the command's registry.
pub fn client(connection: &Connection) -> Result<RegistryClient> {
    open(&settings(connection)?)
}

fn open(settings: &Properties) -> Result<RegistryClient> {
    RegistryClient::from_properties(pairs(settings))?.context("the registry has no URL")
}

/// The connection's settings, with those that lead to the built-in registry unless they name another.
fn settings(connection: &Connection) -> Result<Properties> {
    let given = Properties::from_iter(connection.properties().map(|(key, value)| (key.to_owned(), value.to_owned())));
    let found = match connection.property(REGISTRY_KEY) {
        Some("") => Err(anyhow!("{REGISTRY_KEY} is empty")),
        Some(_) => return Ok(given),
        None => connect::run(&connection.without_warnings(), async |admin| anyhow::Ok(discover(admin, &given).await))?,
    };
    found.map_err(|reason| {
        // An outage or a failed login keeps its own exit code.
        if matches!(reason.downcast_ref(), Some(SchemaError::Unavailable(_) | SchemaError::Rejected(_))) {
            return reason.context("cannot use the cluster's schema registry without --schema-registry");
        }
        usage!("no schema registry is set; pass --schema-registry, or set {REGISTRY_KEY} in the profile ({reason:#})")
    })
}

async fn discover(admin: &Admin, given: &Properties) -> Result<Properties> {
    let cluster = admin.describe_cluster().await?;
    let mut failure = anyhow!("no broker serves one");
    for broker in cluster.brokers.iter().filter(|broker| !broker.fenced) {
        match listener(admin, broker).await {
            // Apache Kafka lacks the setting.
            Ok(None) => {}
            Ok(Some(listener)) => match connect_to(&listener, &broker.host, &cluster.id, given) {
                Ok(settings) => return Ok(settings),
                Err(error) => failure = error.context(format!("broker {} serves one on {listener}", broker.id)),
            },
            Err(error) => failure = error.context(format!("reading {LISTENER} of broker {}", broker.id)),
        }
    }
    Err(failure)
}

/// Whether a broker serves a registry. One that cannot be asked may do so.
pub async fn may_be_served(admin: &Admin) -> Result<bool> {
    for broker in admin.describe_cluster().await?.brokers.iter().filter(|broker| !broker.fenced) {
        if !matches!(listener(admin, broker).await, Ok(None)) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn listener(admin: &Admin, broker: &BrokerDescription) -> Result<Option<String>> {
    // Unlike a request, this fails at once if the broker is down.
    admin.client().connection(milena_client::Target::Broker(broker.id)).await?;
    let resource = ConfigResource { kind: ResourceType::Broker, name: broker.id.to_string() };
    let (_, entries) = admin.describe_configs(vec![resource], false).await?.pop().context("the response is empty")?;
    Ok(entries?.into_iter().find(|entry| entry.name == LISTENER).and_then(|it| it.value).filter(|it| !it.is_empty()))
}

fn connect_to(listener: &str, broker_host: &str, cluster_id: &str, given: &Properties) -> Result<Properties> {
    let url = url(listener, broker_host).context("only its own machine can reach that")?;
    // Credentials go to an address that the user has not named only if its certificate is verified.
    let settings = built_in(&url, if url.starts_with("https:") { given.clone() } else { Properties::new() });
    // Behind a port mapping, the address can belong to another registry.
    let served_id = match open(&settings)?.cluster_id() {
        Err(error @ SchemaError::Rejected(_)) if !url.starts_with("https:") => {
            return Err(anyhow!(error).context("a login is sent over plain HTTP only to a URL that you name"));
        }
        other => other?,
    };
    ensure!(served_id == cluster_id, "{url} is the registry of another cluster");
    Ok(settings)
}

/// The URL of a broker's listener. It is always on the broker's machine.
fn url(listener: &str, broker_host: &str) -> Option<String> {
    let (scheme, address) = listener.split_once("://").unwrap_or(("http", listener));
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.trim_end_matches('/').parse().ok()?;
    if host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
        // Only an address of this machine can be bound.
        let is_local = (broker_host, 0).to_socket_addrs().ok()?.any(|it| std::net::UdpSocket::bind(it).is_ok());
        return is_local.then(|| format!("{scheme}://{host}:{port}"));
    }
    let host = if broker_host.contains(':') { &format!("[{broker_host}]") } else { broker_host };
    Some(format!("{scheme}://{host}:{port}"))
}

/// Extends a Kafka client's settings for a built-in registry, which has the cluster's certificates and users. The registry
/// settings among them keep their precedence.
pub fn built_in(url: &str, kafka: Properties) -> Properties {
    let mut settings = vec![("basic.auth.credentials.source".to_owned(), "SASL_INHERIT".to_owned())];
    if !kafka.iter().any(|(key, _)| key.starts_with(TLS_PREFIX)) {
        let tls = kafka.iter().filter_map(|(key, value)| Some((key.strip_prefix("ssl.")?, value)));
        settings.extend(tls.map(|(name, value)| (format!("{TLS_PREFIX}{name}"), value.clone())));
    }
    settings.extend(kafka);
    settings.push((REGISTRY_KEY.to_owned(), url.to_owned()));
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_discovered_url_is_on_the_machine_of_its_broker() {
        for (listener, broker, expected) in [
            ("127.0.0.1:1", "localhost", Some("http://127.0.0.1:1")),
            ("https://:1/", "kafka", Some("https://kafka:1")),
            ("http://other:1", "::1", Some("http://[::1]:1")),
            ("http://:1@other", "kafka", None),
        ] {
            assert_eq!(url(listener, broker).as_deref(), expected, "{listener}");
        }
    }
}
