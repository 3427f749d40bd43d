//! Connects to a cluster using flags, the environment, a profile and a properties file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::LocalBoxFuture;
use milena_client::{Admin, Client, ClientBuilder, Error, Target};
use milena_config::providers;
use milena_operations::time;
use milena_schema::RegistryClient;

use crate::client_settings::{self, APPLICATION_KEYS, GROUP_ID, TRANSACTIONAL_ID, last};
pub use crate::client_settings::{Properties, pairs, properties_in, without_units};
use crate::failure::{bootstrap, usage};
use crate::output::{Format, Output, print_error, warn};
use crate::{invocation, probe, profiles, verbose};

/// The environment variable for the bootstrap servers, used if the flag is absent.
pub(crate) const SERVERS_VARIABLE: &str = "MILENA_BOOTSTRAP_SERVERS";
/// The environment variable for the profile, used if the flag is absent.
const PROFILE_VARIABLE: &str = "MILENA_PROFILE";
/// The config for the bootstrap servers.
pub const SERVERS_KEY: &str = "bootstrap.servers";
/// The config for the schema registry.
pub(crate) const REGISTRY_KEY: &str = "schema.registry.url";
const HEADING: &str = "Connection options";
/// The default bootstrap server.
pub(crate) const DEFAULT_SERVER: &str = "localhost:9092";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// The config for how long a record may wait for its acknowledgement.
pub(crate) const DELIVERY_TIMEOUT_KEY: &str = "delivery.timeout.ms";
/// The client's defaults of `linger.ms` and `request.timeout.ms`.
pub(crate) const DEFAULT_LINGER: Duration = Duration::from_millis(5);
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for closing connections when a command exits.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Connection and output flags. Flags override the environment, which overrides the file.
#[derive(Debug, Clone, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// Bootstrap servers [default: $MILENA_BOOTSTRAP_SERVERS, or localhost:9092]
    #[arg(long, short = 'b', value_name = "HOST:PORT", global = true, alias = "bootstrap-servers", help_heading = HEADING)]
    bootstrap_server: Option<String>,
    /// Connection settings saved with `milena profile` [default: $MILENA_PROFILE]
    #[arg(long, value_name = "NAME", global = true, help_heading = HEADING)]
    profile: Option<String>,
    /// A properties file with Kafka client configs
    #[arg(long, value_name = "FILE", global = true, help_heading = HEADING)]
    command_config: Option<PathBuf>,
    /// How long to wait for the cluster: seconds, or a duration such as 2m
    #[arg(long, value_name = "DURATION", global = true, default_value_t = format!("{DEFAULT_TIMEOUT:?}"), help_heading = HEADING)]
    timeout: String,
    /// A Confluent-compatible schema registry (schema.registry.url) [default: the one that the cluster serves]
    #[arg(long, value_name = "URL", global = true, help_heading = HEADING)]
    schema_registry: Option<String>,
    /// Logs connections, requests and retries to standard error
    #[arg(long, short, global = true, help_heading = HEADING)]
    verbose: bool,
    /// Output format
    #[arg(long, short, value_enum, global = true, default_value_t)]
    output: Format,
}

/// The configuration for connecting to a cluster.
#[derive(Debug, Clone)]
pub struct Connection {
    builder: ClientBuilder,
    /// All given configs, including producer and consumer configs.
    properties: Properties,
    /// For Milena's own commands, the keys that come from a file, and that file's name in warnings.
    origins: BTreeMap<String, String>,
    /// The `transactional.id` of `--command-config`, which is not among the properties.
    pub(crate) withheld_transactional_id: Option<String>,
    has_registry_flag: bool,
    /// The bootstrap servers of one of Milena's own commands.
    servers: Option<String>,
    /// Whether to keep retrying an unreachable cluster instead of failing at once.
    retries_connect: bool,
}

impl Connection {
    /// Connects like Kafka's tools: `bootstrap` (servers or controllers) overrides the file, and an unreachable cluster
    /// is retried.
    ///
    /// # Errors
    /// The servers or the file are invalid.
    pub fn for_tool(bootstrap: (&str, &str), file: Option<&Path>) -> Result<Self> {
        let mut properties = file.map(properties_in).transpose()?.unwrap_or_default();
        properties.push((bootstrap.0.to_owned(), bootstrap.1.to_owned()));
        Self::from_properties("milena-tool", properties)
    }

    /// Connects like the Kafka tools that take client properties.
    ///
    /// # Errors
    /// A property has an invalid value.
    pub fn from_properties(client_id: &str, mut properties: Properties) -> Result<Self> {
        providers::resolve_all(&mut properties)?;
        let builder = Client::builder().client_id(client_id).properties(pairs(&properties))?;
        Ok(Self {
            builder,
            properties,
            origins: BTreeMap::new(),
            withheld_transactional_id: None,
            has_registry_flag: false,
            servers: None,
            retries_connect: true,
        })
    }

    /// Sets the timeout of each call, overriding the configs.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { builder: self.builder.default_api_timeout(timeout), ..self }
    }

    /// Makes a producer give up on a record after `timeout`.
    pub(crate) fn with_delivery_timeout(mut self, timeout: Duration) -> Self {
        let ms = |key| self.property(key).and_then(|text| text.parse().ok()).map(Duration::from_millis);
        // The delivery timeout must cover the linger time and one request. Half of it leaves time for a retry.
        let linger = ms("linger.ms").unwrap_or(DEFAULT_LINGER);
        let left = timeout.checked_sub(linger).filter(|left| !left.is_zero()).unwrap_or(timeout);
        let request = ms("request.timeout.ms").unwrap_or(DEFAULT_REQUEST_TIMEOUT).min(left / 2);

        self.builder = self.builder.request_timeout(request);
        let delivery = timeout.max(linger + request).as_micros().div_ceil(1000);
        self.properties.push((DELIVERY_TIMEOUT_KEY.to_owned(), delivery.to_string()));
        self
    }

    /// Starts the command even if the cluster refuses connections.
    #[must_use]
    pub fn with_connect_retries(self) -> Self {
        Self { retries_connect: true, ..self }
    }

    /// Fails at once if the cluster refuses connections.
    #[must_use]
    pub fn without_connect_retries(self) -> Self {
        Self { retries_connect: false, ..self }
    }

    /// Keeps the writes atomic if `--command-config` has a `transactional.id`, with an id that fences no other producer.
    pub(crate) fn with_own_transactional_id(mut self) -> Self {
        if self.property(TRANSACTIONAL_ID).is_some() {
            self.withheld_transactional_id = None;
        } else if let Some(withheld) = &self.withheld_transactional_id {
            let id = format!("{withheld}-milena-{:08x}", fastrand::u32(..));
            warn(&format!(
                "{TRANSACTIONAL_ID} in --command-config becomes {id}, so that no application is fenced; to keep it, pass \
                 it with -X"
            ));
            self.properties.push((TRANSACTIONAL_ID.to_owned(), id));
        }
        self
    }

    /// A copy that does not warn of unknown keys.
    pub(crate) fn without_warnings(&self) -> Self {
        Self { origins: BTreeMap::new(), ..self.clone() }
    }

    /// The last value of a setting, without surrounding blanks.
    pub fn property(&self, name: &str) -> Option<&str> {
        last(&self.properties, name)
    }

    /// Whether `--schema-registry` was given.
    pub(crate) fn has_registry_flag(&self) -> bool {
        self.has_registry_flag
    }

    /// Warns of the keys in files that have no effect on any client.
    fn warn_of_unknown_keys(&self, client: &Client) {
        for key in APPLICATION_KEYS.into_iter().filter(|key| self.property(key).is_none()) {
            if let Some(origin) = self.origins.get(key) {
                let remedy =
                    if key == GROUP_ID { "to join the group, use `consume -g`" } else { "to use it, pass it with -X" };
                warn(&format!("{key} in {origin} has no effect; {remedy}"));
            }
        }
        for (key, value) in self.properties() {
            let Some(origin) = self.origins.get(key) else { continue };
            let outcomes = [
                Client::builder().property(key, value),
                client.producer().property(key, value),
                client.consumer().property(key, value),
                client.share_consumer().property(key, value),
                Ok(RegistryClient::reads(key)),
            ];
            if outcomes.iter().all(|known| matches!(known, Ok(false))) && !providers::is_provider_setting(key) {
                warn(&format!("{key} in {origin} has no effect"));
            }
        }
    }

    /// The builder of a client with these configs.
    pub fn builder(&self) -> ClientBuilder {
        self.builder.clone()
    }

    /// All given configs, in order.
    pub fn properties(&self) -> impl Iterator<Item = (&str, &str)> {
        pairs(&self.properties)
    }
}

impl Arguments {
    /// The printer for results.
    pub fn output(&self) -> Output {
        Output::new(self.output)
    }

    /// The `--output` format.
    pub fn format(&self) -> Format {
        self.output
    }

    /// The `--timeout` value.
    ///
    /// # Errors
    /// The value is not a valid duration.
    pub fn timeout(&self) -> Result<Duration> {
        time::duration(&self.timeout).map_err(|reason| usage!("--timeout {}: {reason}", self.timeout))
    }

    /// The connection of a command that produces. A `--timeout` limits the delivery too, unless a config does.
    pub(crate) fn producer_connection(&self, overrides: Properties) -> Result<Connection> {
        let connection = self.connection(overrides)?;
        let has_own_limit = connection.property(DELIVERY_TIMEOUT_KEY).is_some();
        let is_given = invocation::current().is_some_and(|it| it.has("timeout"));
        Ok(if is_given && !has_own_limit { connection.with_delivery_timeout(self.timeout()?) } else { connection })
    }

    /// The time for all requests of a check, which leaves some of `--timeout` to connect and to print. A `--timeout` below
    /// the default limits only each request, because watching the voters takes seconds.
    pub fn budget(&self) -> Result<Duration> {
        Ok(self.timeout()?.max(DEFAULT_TIMEOUT) / 5 * 4)
    }

    /// Builds the connection config. `overrides` overrides the file.
    ///
    /// # Errors
    /// A flag, the file or a config is invalid.
    pub fn connection(&self, overrides: Properties) -> Result<Connection> {
        self.load(overrides, false)
    }

    /// As [`connection`](Self::connection), but a profile that names a schema registry needs no servers.
    pub fn registry_connection(&self, overrides: Properties) -> Result<Connection> {
        self.load(overrides, true)
    }

    fn load(&self, overrides: Properties, is_for_registry: bool) -> Result<Connection> {
        let builder = Client::builder().bootstrap_servers(DEFAULT_SERVER).client_id("milena");
        let mut builder = builder.default_api_timeout(self.timeout()?);
        let mut overrides = client_settings::normalize(overrides)?;
        overrides.extend(self.schema_registry.clone().map(|url| (REGISTRY_KEY.to_owned(), url)));

        let named = self.profile.clone().or_else(|| variable(PROFILE_VARIABLE));
        // The default profile's credentials must not go to another cluster or registry.
        let uses_default = named.is_none() && !self.names_cluster(&overrides);
        let profile = if uses_default { profiles::current()? } else { named };
        let files =
            [(profile.as_deref().map(profiles::find).transpose()?, &profile), (self.command_config.clone(), &None)];

        let mut properties = Properties::new();
        let mut origins = BTreeMap::new();
        let mut withheld_transactional_id = None;
        for (path, profile) in files {
            let Some(path) = path else { continue };
            let origin = profile.as_ref().map_or("--command-config".to_owned(), |name| format!("profile {name}"));
            let mut read = client_settings::read(&path)?;
            if uses_default && last(&overrides, REGISTRY_KEY).is_some_and(|url| Some(url) != last(&read, REGISTRY_KEY))
            {
                read.retain(|(key, _)| !RegistryClient::reads(key));
            }
            // Checked here, so that an error names the file.
            Client::builder().properties(pairs(&read)).with_context(|| path.display().to_string())?;

            origins.extend(read.iter().map(|(key, _)| (key.clone(), origin.clone())));
            if profile.is_none() {
                withheld_transactional_id = last(&read, TRANSACTIONAL_ID).map(str::to_owned);
            }
            client_settings::remove_application_keys(&mut read, profile.is_some());
            client_settings::join(&mut properties, read);
        }

        // A flag may refer to a provider of a file.
        client_settings::join(&mut properties, overrides);
        providers::resolve_all(&mut properties)?;
        client_settings::convert_credentials(&mut properties)?;

        let needs_servers = !is_for_registry || last(&properties, REGISTRY_KEY).is_none();
        let servers = self.servers(profile.as_deref().filter(|_| needs_servers), &properties)?;
        if self.verbose {
            let servers = servers.as_deref().unwrap_or(DEFAULT_SERVER);
            verbose::enable(&format!("connecting to {servers}, profile: {}", profile.as_deref().unwrap_or("none")));
        }
        builder = builder.properties(pairs(&properties))?;
        if let Some(servers) = &servers {
            builder = builder.bootstrap_servers(servers);
        }
        Ok(Connection {
            builder,
            properties,
            origins,
            withheld_transactional_id,
            has_registry_flag: self.schema_registry.is_some(),
            servers: Some(servers.unwrap_or_else(|| DEFAULT_SERVER.to_owned())),
            retries_connect: false,
        })
    }

    /// The connection of one profile among several. The environment's servers must not get its credentials.
    pub fn profile_connection(&self, name: &str) -> Result<Connection> {
        let connection = Self { profile: Some(name.to_owned()), ..self.clone() }.connection(Properties::new())?;
        if connection.property(SERVERS_KEY).is_none() {
            return Err(usage!("profile {name} has no {SERVERS_KEY}"));
        }
        Ok(connection)
    }

    /// The connection of a profile for a second cluster. The flags that name the first one do not apply.
    pub fn other_connection(&self, name: &str) -> Result<Connection> {
        let flags = Self { bootstrap_server: None, command_config: None, schema_registry: None, ..self.clone() };
        flags.profile_connection(name)
    }

    /// As [`connection`](Self::connection), without logs and warnings.
    pub fn quiet_connection(self) -> Result<Connection> {
        Ok(Self { verbose: false, ..self }.connection(Properties::new())?.without_warnings())
    }

    fn names_cluster(&self, overrides: &Properties) -> bool {
        self.bootstrap_server.is_some()
            || self.command_config.is_some()
            || variable(SERVERS_VARIABLE).is_some()
            || overrides.iter().any(|(key, _)| key == SERVERS_KEY || key == "bootstrap.controllers")
    }

    fn servers(&self, profile: Option<&str>, properties: &Properties) -> Result<Option<String>> {
        let configured = last(properties, SERVERS_KEY).map(str::to_owned);
        let (flag, variable) = (self.bootstrap_server.clone(), variable(SERVERS_VARIABLE));
        match profile {
            Some(name) => {
                flag.or(configured).or(variable).map(Some).ok_or_else(|| usage!("profile {name} has no {SERVERS_KEY}"))
            }
            None => Ok(flag.or(variable).or(configured)),
        }
    }

    /// Runs `work` with an admin client.
    ///
    /// # Errors
    /// `work` fails, or the cluster is unreachable.
    pub fn with_admin<T>(&self, work: impl AsyncFnOnce(&Admin) -> Result<T>) -> Result<T> {
        run(&self.connection(Properties::new())?, work)
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Warns that the cluster is unreachable, as Kafka's tools do in their log.
async fn warn_if_unreachable(client: Client) {
    if let Err(error @ Error::Connect { .. }) = client.connection(Target::Any).await {
        print_error(&format!("WARN {error}. Node may not be available; retrying.\n"));
    }
}

/// Runs `work` with an admin client, then closes the connections.
///
/// # Errors
/// `work` fails, or the cluster is unreachable.
pub fn run<T, E: From<Error>>(connection: &Connection, work: impl AsyncFnOnce(&Admin) -> Result<T, E>) -> Result<T, E> {
    run_client(connection, async |client| work(&client.admin()).await)
}

/// Runs `work` with a client, then closes the connections.
///
/// # Errors
/// `work` fails, or the cluster is unreachable.
pub fn run_client<T, E: From<Error>>(
    connection: &Connection,
    work: impl AsyncFnOnce(&Client) -> Result<T, E>,
) -> Result<T, E> {
    let mut outcome = None;
    let slot = &mut outcome;
    run_boxed(connection, Box::new(move |client| Box::pin(async move { *slot = Some(work(&client).await) })))?;
    outcome.expect("the work has completed")
}

/// Not generic, so that the runtime and the connecting are compiled once for all commands.
fn run_boxed<'w>(
    connection: &Connection,
    work: Box<dyn FnOnce(Client) -> LocalBoxFuture<'w, ()> + 'w>,
) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a current-thread runtime needs only a few file descriptors");
    let outcome = runtime.block_on(async {
        let client = connection.builder.clone().build()?;
        connection.warn_of_unknown_keys(&client);
        if connection.retries_connect {
            tokio::spawn(warn_if_unreachable(client.clone()));
        } else {
            // Fail fast: an interactive user can retry.
            let server = client.connection(Target::Any).await;
            bootstrap::remember_unreached(connection.servers.as_deref().filter(|_| server.is_err()));
            probe::remember(connection, &server?);
        }
        work(client.clone()).await;
        client.close(CLOSE_TIMEOUT).await;
        Ok(())
    });
    // A read of standard input may block forever, so do not wait for it.
    runtime.shutdown_background();
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latin1_client_file_and_flags_use_the_providers_of_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = b"client.id=caf\xe9-${env:CARGO_PKG_NAME}\nconfig.providers=env\n\
                     config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider";
        std::fs::write(&file, text).unwrap();
        let mut properties = properties_in(file.path()).unwrap();
        assert_eq!(properties[0].1, "café-milena-cli");
        properties.push(("client.id".to_owned(), "${env:CARGO_PKG_NAME}".to_owned()));
        let connection = Connection::from_properties("tool", properties).unwrap();
        let ids: Vec<_> = connection.properties().filter(|(name, _)| *name == "client.id").collect();
        assert_eq!(ids, [("client.id", "milena-cli")]);
    }
}
