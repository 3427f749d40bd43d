//! The address and the login of a mirror's source.

use std::path::PathBuf;

use anyhow::{Context, Result};
use milena_cli::connect::{self, SERVERS_KEY};
use milena_cli::failure::{DENIAL_CODES, usage};
use milena_cli::{client_settings, profiles};
use milena_client::{Admin, Client, Error, Target};
use milena_config::Overrides;
use milena_config::mirror::{CLIENT_KEYS, check_client};
use milena_operations::mirror::{MirrorError, Report, Settings, key};
use milena_security::{Protocol, inline_stores};

#[derive(clap::Args)]
pub(super) struct SourceFlags {
    /// The source's bootstrap servers [default: those of --from-config, or of the mirror]
    #[arg(long, value_name = "HOST:PORT")]
    from: Option<String>,
    /// A properties file with the client configs for the source, as a consumer has it.
    #[arg(long, value_name = "FILE")]
    from_config: Option<PathBuf>,
    /// A profile in place of that file.
    #[arg(long, value_name = "NAME", conflicts_with = "from_config")]
    from_profile: Option<String>,
}

/// The settings of a client of the source.
pub(super) struct Source {
    pub address: Option<String>,
    pub has_file: bool,
    properties: Overrides,
}

impl SourceFlags {
    pub(super) fn load(&self) -> Result<Source> {
        let path = self.from_profile.as_deref().map(profiles::find).transpose()?.or_else(|| self.from_config.clone());
        let mut read = path.as_deref().map(client_settings::read).transpose()?.unwrap_or_default();
        client_settings::convert_credentials(&mut read)?;

        let mut properties: Overrides = read.into_iter().map(|(key, value)| (key, value.trim().to_owned())).collect();
        if properties.contains_key("sasl.username") && !properties.contains_key("sasl.jaas.config") {
            return Err(usage!("sasl.username needs a security.protocol with SASL, and a mechanism with passwords"));
        }
        let address = self.from.clone().or(properties.remove(SERVERS_KEY)).filter(|address| !address.is_empty());
        Ok(Source { address, has_file: path.is_some(), properties })
    }

    /// Connects to the source of an existing mirror.
    pub(super) async fn connect(&self, target: &Admin, name: &str, at: &connect::Arguments) -> Result<Admin> {
        let source = self.load()?;
        let report = Report::read(target).await?;
        let mirror = report.mirror(name)?;
        if !source.has_file && source.address.is_none() && is_secured(&mirror.settings.client) {
            return Err(usage!(
                "this command reads the source itself, and brokers give out no login; pass --from-config"
            ));
        }
        source.connect(source.address.as_deref().unwrap_or(mirror.address()), at).await
    }
}

impl Source {
    pub(super) async fn connect(&self, address: &str, at: &connect::Arguments) -> Result<Admin> {
        let builder = Client::builder().default_api_timeout(at.timeout()?);
        let connected = async {
            let client = builder.properties(&self.properties)?.bootstrap_servers(address).build()?;
            client.connection(Target::Any).await?;
            Ok(client.admin())
        };
        Ok(connected.await.map_err(MirrorError::Source)?)
    }

    /// Whether the client has a password, a token or a certificate.
    pub(super) fn has_login(&self) -> bool {
        let has = |key: &str| self.properties.get(key).is_some_and(|value| !value.is_empty());
        let protocol = protocol(&self.properties);
        protocol.sasl || protocol.tls && (has("ssl.keystore.location") || has("ssl.keystore.key"))
    }

    /// The mirror's settings for this login, which remove any earlier one. The stores become PEM text.
    pub(super) fn settings(&self) -> Result<Settings> {
        let protocol = protocol(&self.properties);
        let mut properties = self.properties.clone();
        if protocol.tls {
            inline_stores(&mut properties).context("--from-config")?;
        }
        let is_unused =
            |key: &str| key.starts_with("ssl.") && !protocol.tls || key.starts_with("sasl.") && !protocol.sasl;
        properties.retain(|key, _| CLIENT_KEYS.contains(&key.as_str()) && !is_unused(key));
        check_client(&properties)?;
        // `alter` does not connect, so nothing else would parse the login.
        let client = Client::builder().bootstrap_servers("localhost").properties(&properties).and_then(|it| it.build());
        client.context("--from-config")?;
        Ok(CLIENT_KEYS.iter().map(|name| (format!("{}{name}", key::CLIENT), properties.remove(*name))).collect())
    }
}

/// Whether a client uses TLS or SASL.
pub(super) fn is_secured(properties: &Overrides) -> bool {
    protocol(properties) != Protocol::default()
}

fn protocol(properties: &Overrides) -> Protocol {
    properties.get("security.protocol").and_then(|name| Protocol::from_name(name)).unwrap_or_default()
}

/// A suggested fix for an error of the source.
pub(super) fn advice(error: &Error) -> Option<&'static str> {
    Some(match error {
        _ if error.is_tls_failure() => {
            "Check that the listener has TLS, that ssl.truststore.location in --from-config has its CA, and that \
             its certificate names this host and has not expired. It may also require ssl.keystore.location."
        }
        Error::Connect { .. } => "Check the address in --from, and that the source is running.",
        Error::Authentication { .. } => "Check security.protocol and the sasl.* settings in --from-config.",
        Error::Timeout { .. } | Error::Disconnected { .. } => {
            "A listener with TLS or SASL needs security.protocol in --from-config. This machine must also reach the \
             addresses that the source's brokers advertise. --timeout waits longer."
        }
        Error::UnsupportedVersion { .. } => "The source must speak the protocol of Kafka 2.1 or later.",
        _ if DENIAL_CODES.contains(&error.code()?) => {
            "The login needs Read and DescribeConfigs on the topics, and Describe on the groups."
        }
        _ => return None,
    })
}
