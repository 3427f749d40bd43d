//! Connects to a cluster using flags, the environment and a properties file.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use milena_client::{Admin, Client, ClientBuilder, Error, Target};
use milena_config::{properties, providers};

use crate::failure::usage;
use crate::output::{Format, Output, print_error};

/// The environment variable for the bootstrap servers, used if the flag is absent.
pub const SERVERS_VARIABLE: &str = "MILENA_BOOTSTRAP_SERVERS";
/// The default bootstrap server.
const DEFAULT_SERVER: &str = "localhost:9092";
/// Timeout for closing connections when a command exits.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Connection and output flags. Flags override the environment, which overrides the file.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// Bootstrap servers [default: $MILENA_BOOTSTRAP_SERVERS, or localhost:9092]
    #[arg(long, short = 'b', value_name = "HOST:PORT", global = true, alias = "bootstrap-servers")]
    bootstrap_server: Option<String>,
    /// A properties file with Kafka client configs
    #[arg(long, value_name = "FILE", global = true)]
    command_config: Option<PathBuf>,
    /// How long to wait for the cluster, in seconds
    #[arg(long, value_name = "SECONDS", global = true, default_value_t = 15.0)]
    timeout: f64,
    /// Output format
    #[arg(long, short, value_enum, global = true, default_value_t)]
    output: Format,
}

/// Kafka configs. A later entry overrides an earlier one.
pub type Properties = Vec<(String, String)>;

/// The configuration for connecting to a cluster.
#[derive(Debug)]
pub struct Connection {
    builder: ClientBuilder,
    /// All given configs, including producer and consumer configs.
    properties: Properties,
    /// How many of the first properties come from `--command-config` of one of Milena's own commands.
    from_file: usize,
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
        Ok(Self { builder, properties, from_file: 0, retries_connect: true })
    }

    /// Sets the timeout of each call, overriding the configs.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { builder: self.builder.default_api_timeout(timeout), ..self }
    }

    /// Fails at once if the cluster refuses connections.
    #[must_use]
    pub fn without_connect_retries(self) -> Self {
        Self { retries_connect: false, ..self }
    }

    /// The last value of a setting, without surrounding blanks.
    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties().filter(|(key, _)| *key == name).last().map(|(_, value)| value.trim())
    }

    /// Warns of the keys in `--command-config` that no client, producer or consumer has.
    fn warn_of_unknown_keys(&self, client: &Client) {
        for (key, value) in self.properties().take(self.from_file) {
            let outcomes = [
                Client::builder().property(key, value),
                client.producer().property(key, value),
                client.consumer().property(key, value),
            ];
            if outcomes.iter().all(|known| matches!(known, Ok(false))) && !providers::is_provider_setting(key) {
                crate::settings::warn(&format!("{key} in --command-config has no effect"));
            }
        }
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
        let Ok(timeout) = Duration::try_from_secs_f64(self.timeout) else {
            return Err(usage!("--timeout {}: not a valid duration", self.timeout));
        };
        Ok(timeout)
    }

    /// Builds the connection config. `overrides` overrides the file.
    ///
    /// # Errors
    /// A flag, the file or a config is invalid.
    pub fn connection(&self, overrides: Properties) -> Result<Connection> {
        let builder = Client::builder().bootstrap_servers(DEFAULT_SERVER).client_id("milena");
        let mut builder = builder.default_api_timeout(self.timeout()?);
        let mut properties = Properties::new();
        if let Some(path) = &self.command_config {
            properties = properties_in(path)?;
            builder = builder.properties(pairs(&properties)).with_context(|| path.display().to_string())?;
        }
        let from_file = properties.len();
        // A flag may refer to a provider of the file.
        properties.extend(overrides);
        providers::resolve_all(&mut properties)?;
        builder = builder.properties(pairs(&properties))?;
        let variable = std::env::var(SERVERS_VARIABLE).ok().filter(|servers| !servers.is_empty());
        if let Some(servers) = self.bootstrap_server.clone().or(variable) {
            builder = builder.bootstrap_servers(&servers);
        }
        Ok(Connection { builder, properties, from_file, retries_connect: false })
    }

    /// Runs `work` with an admin client.
    ///
    /// # Errors
    /// `work` fails, or the cluster is unreachable.
    pub fn with_admin<T>(&self, work: impl AsyncFnOnce(&Admin) -> Result<T>) -> Result<T> {
        run(&self.connection(Properties::new())?, work)
    }
}

/// The client settings in a file, with the references to its `config.providers` resolved.
///
/// # Errors
/// The file cannot be read, or a provider fails.
pub fn properties_in(path: &Path) -> Result<Properties> {
    let context = || format!("reading {}", path.display());
    let read = properties::read(path).with_context(context)?;
    let mut properties: Properties = read.into_iter().map(|property| (property.name, property.value)).collect();
    providers::resolve_all(&mut properties).with_context(context)?;
    Ok(properties)
}

fn pairs(properties: &Properties) -> impl Iterator<Item = (&str, &str)> {
    properties.iter().map(|(key, value)| (&**key, &**value))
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
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a current-thread runtime needs only a few file descriptors");
    let outcome = runtime.block_on(async {
        let client = connection.builder.clone().build()?;
        connection.warn_of_unknown_keys(&client);
        if connection.retries_connect {
            tokio::spawn(warn_if_unreachable(client.clone()));
        } else {
            // Fail fast: an interactive user can retry.
            client.connection(Target::Any).await?;
        }
        let outcome = work(&client).await;
        client.close(CLOSE_TIMEOUT).await;
        outcome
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
        assert_eq!(properties[0].1, "café-milena");
        properties.push(("client.id".to_owned(), "${env:CARGO_PKG_NAME}".to_owned()));
        let connection = Connection::from_properties("tool", properties).unwrap();
        let ids: Vec<_> = connection.properties().filter(|(name, _)| *name == "client.id").collect();
        assert_eq!(ids, [("client.id", "milena")]);
    }
}
