//! `milena start --secure`: writes the certificates and settings of a node with TLS, SCRAM and ACLs, and formats it.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{self, Path};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use milena::local_cluster::{format, is_empty, replication_defaults};
use milena_cli::failure::usage;
use milena_config::BrokerConfig;
use milena_config::effect::STANDARD_AUTHORIZER;
use milena_format::{QuorumMode, parse_scram};
use milena_io::{RealRng, Rng};
use milena_protocol::Uuid;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose};

use super::{host_and_port, print_line};
use crate::settings;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const LOGIN_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Sets up the directory unless that has been done, and makes `sources` refer to its configuration.
pub(super) fn prepare(sources: &mut settings::Arguments) -> Result<()> {
    let dir = sources.data_dir.take().unwrap_or_else(|| "milena-secure".to_owned());
    let (file, listen) = (Path::new(&dir).join("server.properties"), sources.listen.take());
    sources.config = Some(file.clone());
    if !file.exists() {
        ensure!(is_empty(dir.as_ref()), "{dir} has files but no server.properties: --secure needs an empty --data-dir");
        create(&path::absolute(&dir)?, listen.as_deref(), sources)?;
    } else if let Some(listen) = listen {
        let is_same = sources.settings()?.get("listeners").is_some_and(|it| it.value.contains(&format!("//{listen},")));
        ensure!(is_same, "{} has another address than {listen}: edit it, and omit --listen", file.display());
    }
    print_line(format_args!("milena: connect as admin with --command-config {dir}/admin.properties"));
    Ok(())
}

/// Rejects an open node. Its settings may come from another setup's file, or from the environment.
pub(super) fn check(config: &BrokerConfig) -> Result<()> {
    const ADVICE: &str = "use --config to start with these settings";
    for listener in config.listeners() {
        ensure!(listener.protocol.has_tls(), "--secure: listener {} has no TLS; {ADVICE}", listener.name);
    }
    ensure!(config.has_authorizer(), "--secure: authorizer.class.name is not set; {ADVICE}");
    Ok(())
}

fn create(dir: &Path, listen: Option<&str>, sources: &settings::Arguments) -> Result<()> {
    let (host, port) = host_and_port(listen)?;
    let name = host.trim_matches(['[', ']']);
    if name.is_empty() || name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) || !(1..=65533).contains(&port) {
        return Err(usage!("--listen: --secure needs the host that clients connect to, and a port from 1 to 65533"));
    }
    let text = dir.to_str().filter(|text| !text.contains([',', '\\', '\n', '\r']));
    let text = text.ok_or_else(|| usage!("--data-dir: {dir:?} has a character that log.dirs cannot hold"))?;
    let certificates = certificates(name).with_context(|| format!("creating a certificate for {name}"))?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(|| format!("creating {text}"))?;
    // Renamed last, so that an interrupted setup is not taken for a complete one.
    let draft = dir.join("server.properties.new");
    write(&draft, &server_properties(text, host, port))?;
    let loaded = settings::Arguments { config: Some(draft.clone()), ..sources.clone() }.load();
    let (_, config) = loaded.inspect_err(|_| _ = fs::remove_file(&draft))?;

    let [password, cluster_id] = [(); 2].map(|()| Uuid::random(|bytes| RealRng.fill(bytes)).to_string());
    certificates.iter().try_for_each(|(file, pem)| write(&dir.join(file), pem))?;
    let admin = format!(
        "bootstrap.servers={host}:{port}
security.protocol=SASL_SSL
ssl.truststore.type=PEM
ssl.truststore.location={text}/ca.crt
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config={LOGIN_MODULE} username=\"admin\" password=\"{password}\";
"
    );
    write(&dir.join("admin.properties"), &admin)?;
    let user = parse_scram(&format!("SCRAM-SHA-512=[name=admin,password={password}]"), &mut RealRng)?;
    let mode = QuorumMode::Standalone { endpoint: milena_node::standalone_voter(&config) };
    format(&config, &cluster_id, mode, BTreeMap::new(), vec![user])?;
    fs::rename(draft, dir.join("server.properties"))?;
    Ok(File::open(dir)?.sync_all()?)
}

fn server_properties(dir: &str, host: &str, port: u16) -> String {
    let (controller, broker) = (port + 1, port + 2);
    let replication = replication_defaults(1).map(|(key, value)| format!("{key}={value}\n")).concat();
    format!(
        "node.id=1
process.roles=broker,controller
log.dirs={dir}/data
listeners=CLIENT://{host}:{port},CONTROLLER://{host}:{controller},BROKER://{host}:{broker}
listener.security.protocol.map=CLIENT:SASL_SSL,CONTROLLER:SSL,BROKER:SSL
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers={host}:{controller}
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

# Only for a single node.
{replication}"
    )
}

/// A new authority and its certificate for `host`, as file names and PEM.
fn certificates(host: &str) -> Result<[(&'static str, String); 3]> {
    let parameters = |subject: &str, names: Vec<String>, days: u32| {
        let mut parameters = CertificateParams::new(names)?;
        parameters.distinguished_name.push(DnType::CommonName, subject);
        // A client's clock may be behind.
        parameters.not_before = (SystemTime::now() - DAY).into();
        parameters.not_after = (SystemTime::now() + DAY * days).into();
        // Python's default verification requires it.
        parameters.use_authority_key_identifier_extension = true;
        anyhow::Ok(parameters)
    };
    let mut authority = parameters("cluster-ca", Vec::new(), 3650)?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;
    let key = KeyPair::generate()?;
    let node = parameters("node", vec![host.to_owned()], 365)?.signed_by(&key, &authority)?;
    Ok([
        ("ca.crt", authority.pem()),
        ("ca.key", authority.key().serialize_pem()),
        ("node.pem", key.serialize_pem() + &node.pem()),
    ])
}

/// Creates and fsyncs a file that only its owner can read.
fn write(path: &Path, text: &str) -> Result<()> {
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.with_context(|| format!("writing {}", path.display()))
}
