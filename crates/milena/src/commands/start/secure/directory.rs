//! The directory of `--secure`: certificates, and the settings of the nodes and of `admin`.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{self, Path};

use anyhow::{Context, Result};
use milena_cli::failure::usage;
use milena_config::BrokerConfig;
use milena_config::effect::STANDARD_AUTHORIZER;
use milena_config::properties::read_text;
use milena_format::parse_scram;
use milena_io::RealRng;
use milena_protocol::messages::UserScramCredentialRecord;

use crate::certificates::{AUTHORITY_FILE, AUTHORITY_KEY_FILE, Certificates, JoinSecret, NODE_FILE, write};

pub(super) const SERVER_FILE: &str = "server.properties";
pub(super) const ADMIN_FILE: &str = "admin.properties";
const SERVERS: &str = "bootstrap.servers=";
const LOGIN_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// The absolute path of a directory, for a properties file.
pub(super) fn absolute(dir: &Path) -> Result<String> {
    let dir = path::absolute(dir)?;
    let text = dir.to_str().filter(|text| !text.contains([',', '\\', '\n', '\r']));
    text.map(str::to_owned).ok_or_else(|| usage!("--data-dir: {dir:?} has a character that log.dirs cannot hold"))
}

/// The lines of [`SERVER_FILE`] that secure the listeners `CLIENT`, `CONTROLLER` and `BROKER`.
pub(super) fn security_settings(dir: &str) -> String {
    format!(
        "listener.security.protocol.map=CLIENT:SASL_SSL,CONTROLLER:SSL,BROKER:SSL
inter.broker.listener.name=BROKER

ssl.keystore.type=PEM
ssl.keystore.location={dir}/node.pem
ssl.truststore.type=PEM
ssl.truststore.location={dir}/ca.crt
ssl.client.auth=required

sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.client.scram-sha-512.sasl.jaas.config={LOGIN_MODULE};

authorizer.class.name={STANDARD_AUTHORIZER}
super.users=User:admin;User:CN=node
"
    )
}

/// The secret in a new directory, from the user or from a first start that has waited for other nodes in vain.
pub(super) fn kept_secret(dir: &Path) -> Result<Option<JoinSecret>> {
    let path = dir.join(AUTHORITY_KEY_FILE);
    if !path.exists() {
        return Ok(None);
    }
    let text = read_text(&path).with_context(|| format!("cannot read {}", path.display()))?;
    JoinSecret::parse(&text).map(Some).with_context(|| format!("{} is not a join secret", path.display()))
}

/// The credentials of a directory that has yet to be written.
pub(super) struct Credentials {
    pub(super) certificates: Certificates,
    password: String,
}

impl Credentials {
    /// The certificate is for `host` and for the hosts that the node advertises.
    pub(super) fn new(secret: &JoinSecret, host: &str, config: &BrokerConfig) -> Result<Self> {
        let mut hosts = BTreeSet::from([host.trim_matches(['[', ']']).to_owned()]);
        hosts.extend(config.advertised_listeners().iter().map(|listener| milena_broker::endpoint(listener).host));
        let certificates = secret.issue(Vec::from_iter(hosts));
        let certificates = certificates.with_context(|| format!("creating a certificate for {host}"))?;
        Ok(Self { certificates, password: secret.admin_password() })
    }

    /// Creates the directory with only the join secret.
    pub(super) fn write_secret(&self, dir: &str) -> Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(|| format!("creating {dir}"))?;
        write(dir.as_ref(), AUTHORITY_KEY_FILE, &self.certificates.authority_key)
    }

    /// Creates the directory. `format` formats its log directories, with these users if the cluster is new.
    pub(super) fn write(
        &self,
        dir: &str,
        settings: &str,
        servers: &str,
        format: impl FnOnce(Vec<UserScramCredentialRecord<'static>>) -> Result<()>,
    ) -> Result<()> {
        let Self { certificates, password } = self;
        let admin = format!(
            "{SERVERS}{servers}
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location={dir}/ca.crt
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config={LOGIN_MODULE} username=\"admin\" password=\"{password}\";
"
        );
        self.write_secret(dir)?;
        let dir = Path::new(dir);
        write(dir, AUTHORITY_FILE, &certificates.authority)?;
        write(dir, NODE_FILE, &format!("{}{}", certificates.node_key, certificates.node))?;
        write(dir, ADMIN_FILE, &admin)?;
        format(vec![parse_scram(&format!("SCRAM-SHA-512=[name=admin,password={password}]"), &mut RealRng)?])?;
        // Written last, so that an interrupted setup is not taken for a complete one.
        write(dir, SERVER_FILE, settings)
    }
}

/// Replaces the bootstrap servers in [`ADMIN_FILE`], unless the user has moved it away.
pub(super) fn update_servers(dir: &Path, servers: &str) -> Result<()> {
    let Ok(text) = fs::read_to_string(dir.join(ADMIN_FILE)) else { return Ok(()) };
    let new = format!("{SERVERS}{servers}");
    let old = text.lines().find(|line| line.starts_with(SERVERS) && *line != new);
    old.map_or(Ok(()), |old| write(dir, ADMIN_FILE, &text.replace(old, &new)))
}
