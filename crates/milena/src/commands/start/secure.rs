//! `milena start --secure`: sets up a node or a local cluster with TLS, SCRAM and ACLs. Nothing is written until the
//! settings are valid. Until the cluster of `--join` has accepted the node's certificate, only a new join secret is.

mod directory;
mod secret;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena::local_cluster::{Layout, LocalCluster, node_count, replication_defaults};
use milena_cli::failure::usage;
use milena_cli::settings;
use milena_config::{BrokerConfig, Settings};
use milena_node::check_supported;

use super::member::{self, Controllers};
use super::peer_tls::PeerTls;
use super::{Arguments, bind, host_and_port, print_line};
use crate::certificates::{AUTHORITY_KEY_FILE, JoinSecret, keep_renewed};
use directory::{ADMIN_FILE, Credentials, SERVER_FILE, absolute, kept_secret, security_settings};
pub(super) use secret::SecretArguments;

/// The directory of a node without `--data-dir`.
pub(crate) const DEFAULT_DIR: &str = "milena-secure";
/// How long the first node of a list waits for the others, while the user takes its secret to them.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(600);
const NEEDS_SECRET: &str =
    "a new node needs the join secret: give --join-secret-file a copy of the first node's ca.key";

/// The configuration file of a secure node with this `--data-dir`.
pub(crate) fn secure_config(data_dir: Option<&str>) -> PathBuf {
    Path::new(data_dir.unwrap_or(DEFAULT_DIR)).join(SERVER_FILE)
}

/// Sets up a node's directory unless that has been done, and makes `sources` refer to its configuration.
pub(super) fn prepare(arguments: &Arguments, sources: &mut settings::Arguments) -> Result<()> {
    let dir = sources.data_dir.take().unwrap_or_else(|| DEFAULT_DIR.to_owned());
    let listen = sources.listen.take();
    if let Some(count) = node_count(dir.as_ref()) {
        bail!("{dir} holds a local cluster: use --nodes {count}, or another --data-dir");
    }
    let file = secure_config(Some(&dir));
    sources.config = Some(file.clone());
    if is_new(dir.as_ref())? {
        create(&absolute(dir.as_ref())?, listen.as_deref(), arguments, sources)?;
    } else if let Some(listen) = listen {
        let (host, port) = host_and_port(Some(&listen))?;
        // A node that is only a controller has no listener on the port itself.
        let expected = [format!("//{listen},"), format!("CONTROLLER://{host}:{},", port.saturating_add(1))];
        let settings = sources.settings()?;
        let lists = ["listeners", "advertised.listeners"].into_iter().filter_map(|key| settings.get(key));
        let is_same = lists.map(|it| format!("{},", it.value)).any(|list| expected.iter().any(|it| list.contains(it)));
        ensure!(is_same, "{} has another address than {listen}: edit it, and omit --listen", file.display());
    }
    print_line(format_args!("milena: connect as admin with {}", admin_option(dir.as_ref())));
    Ok(())
}

/// The option with which a command connects as `admin`.
pub(super) fn admin_option(dir: &Path) -> String {
    format!("--command-config {}", dir.join(ADMIN_FILE).display())
}

/// The host that a node advertises to clients, which its certificate names.
pub(super) fn client_host(settings: &Settings) -> String {
    let lists = ["advertised.listeners", "listeners"].into_iter().filter_map(|key| settings.get(key));
    let mut listeners = lists.flat_map(|list| list.value.split(','));
    let host = listeners.find_map(|it| Some(it.trim().strip_prefix("CLIENT://")?.rsplit_once(':')?.0));
    host.filter(|host| !host.is_empty()).unwrap_or("localhost").to_owned()
}

/// The shared settings of a local cluster, which need not exist yet.
pub(super) fn cluster_settings(dir: &Path, mut sources: settings::Arguments) -> Result<Settings> {
    if sources.config.insert(dir.join(SERVER_FILE)).exists() {
        return sources.settings();
    }
    sources.settings_with(&security_settings(&absolute(dir)?))
}

/// Sets up a local cluster unless that has been done. Its nodes share one certificate.
pub(super) fn prepare_cluster(layout: &Layout<'_>, shared: &Settings) -> Result<LocalCluster> {
    let Layout { dir, host, .. } = *layout;
    check_host(host)?;
    let cluster = LocalCluster::reserve(layout, shared)?;
    let (config, _) = cluster.monitors()[0];
    check(config)?;
    let servers = cluster.addresses().join(",");
    let format = |users: Vec<_>| cluster.format(layout, &BTreeMap::new(), &users);
    if is_new(dir)? {
        let secret = kept_secret(dir)?.map_or_else(JoinSecret::generate, Ok)?;
        let dir = absolute(dir)?;
        let credentials = Credentials::new(&secret, host, config)?;
        credentials.write(&dir, &security_settings(&dir), &servers, format)?;
    } else {
        let tls = check_supported(config)?.listener("CLIENT")?.and_then(|listener| listener.tls());
        ensure!(
            tls.is_some_and(|tls| tls.certificate.is_for_host(host.trim_matches(['[', ']']))),
            "the certificate in {} is not for {host}: give --listen the host of the first start",
            dir.display()
        );
        format(Vec::new())?;
        directory::update_servers(dir, &servers)?;
    }
    keep_renewed(dir)?;
    print_line(format_args!("milena: connect as admin with {}", admin_option(dir)));
    Ok(cluster)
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

fn is_new(dir: &Path) -> Result<bool> {
    let is_new = !dir.join(SERVER_FILE).exists();
    let mut entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    ensure!(
        !is_new || entries.all(|it| it.file_name() == AUTHORITY_KEY_FILE || it.file_name() == "lost+found"),
        "{} has files but no {SERVER_FILE}: --secure needs an empty --data-dir",
        dir.display()
    );
    Ok(is_new)
}

fn check_host(host: &str) -> Result<()> {
    let name = host.trim_matches(['[', ']']);
    if name.is_empty() || name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Err(usage!("--listen: --secure needs the host that clients connect to"));
    }
    Ok(())
}

fn create(dir: &str, listen: Option<&str>, arguments: &Arguments, sources: &settings::Arguments) -> Result<()> {
    let (host, port) = host_and_port(listen)?;
    check_host(host)?;
    if !(1..=65533).contains(&port) {
        return Err(usage!("--listen: --secure needs a port from 1 to 65533, and the next two"));
    }
    let controller = format!("{host}:{}", port + 1);
    let join = arguments.join.as_deref();
    let given = if arguments.node_id.is_some() { arguments.secret.read()? } else { None };
    let kept = kept_secret(dir.as_ref())?;
    if let Some((given, kept)) = given.as_ref().zip(kept.as_ref()) {
        let is_same = given.admin_password() == kept.admin_password();
        ensure!(is_same, "{dir}/{AUTHORITY_KEY_FILE} is another join secret than the given one: remove one of them");
    }
    let leads_list = join.is_none_or(|list| member::addresses(list).next() == Some(&controller));
    let is_first = arguments.node_id.is_some() && given.is_none() && leads_list;
    let known = given.or(kept);
    if known.is_none() && !leads_list {
        return Err(usage!("--secure --join: {NEEDS_SECRET}"));
    }

    let text = node_settings(dir, host, port, arguments, &sources.settings_with("")?);
    let config = load_new(&text, arguments.node_id, sources.clone())?;
    ensure!(join.is_some() || config.is_controller(), "a node that is only a broker needs --node-id and --join");
    let secret = known.map_or_else(JoinSecret::generate, Ok)?;
    let credentials = Credentials::new(&secret, host, &config)?;
    let mut found = None;
    if let Some(list) = join {
        let own = &credentials.certificates;
        let mut controllers =
            Controllers::new(list, Some(PeerTls::from_pem(&own.node_key, &own.node, &own.authority)?));
        if is_first {
            controllers.check_security().context(NEEDS_SECRET)?;
            controllers.timeout = HANDOVER_TIMEOUT;
            credentials.write_secret(dir)?;
            report_secret(dir, list);
        }
        found = member::find_cluster(&config, &controllers).with_context(|| format!("--join {list}"))?;
    }
    credentials.write(dir, &text, &bootstrap_servers(format!("{host}:{port}"), join), |users| {
        let id = member::format_for(&config, found.as_deref(), users)?;
        if arguments.node_id.is_some() && found.is_none() {
            member::report_created(&id, join.is_some());
        }
        Ok(())
    })?;
    if is_first && join.is_none() {
        report_secret(dir, &controller);
    }
    Ok(())
}

/// This node and those of `--join`, whose client port precedes the controller's, so that commands work while one is down.
fn bootstrap_servers(own: String, join: Option<&str>) -> String {
    let mut servers = vec![own];
    for (host, port) in join.into_iter().flat_map(member::addresses).filter_map(|it| it.rsplit_once(':')) {
        let server = port.parse::<u16>().map(|port| format!("{host}:{}", port.saturating_sub(1)));
        servers.extend(server.ok().filter(|server| !servers.contains(server)));
    }
    servers.join(",")
}

/// Names only the file, because the output of a node is its log.
fn report_secret(dir: &str, join: &str) {
    print_line(format_args!("milena: the join secret is in {dir}/{AUTHORITY_KEY_FILE}"));
    print_line(format_args!(
        "milena: it gives full access. To add a node, copy it there and run \
         `milena start --secure --node-id ID --listen HOST:PORT --join {join} --join-secret-file FILE`"
    ));
}

/// Checks the configuration of a new node, and its ports, which its file is about to fix.
fn load_new(text: &str, id: Option<i32>, mut sources: settings::Arguments) -> Result<BrokerConfig> {
    sources.overrides.extend(id.map(|id| format!("node.id={id}")));
    let config = settings::validate(&sources.settings_with(text)?)?;
    check(&config)?;
    for own in config.listeners() {
        bind(&own.host, own.port).with_context(|| {
            format!(
                "--secure takes the port of --listen and the next two, but cannot listen on {}:{}",
                own.host, own.port
            )
        })?;
    }
    Ok(config)
}

/// The text of a node's [`SERVER_FILE`]. The `given` settings may choose its roles.
fn node_settings(dir: &str, host: &str, port: u16, arguments: &Arguments, given: &Settings) -> String {
    let id = arguments.node_id.unwrap_or(1);
    let roles = given.get("process.roles").map_or("broker,controller", |roles| &roles.value);
    let listeners = [("broker", "CLIENT", 0), ("controller", "CONTROLLER", 1), ("broker", "BROKER", 2)];
    let listeners = listeners.into_iter().filter(|(role, ..)| roles.contains(role));
    let listeners =
        Vec::from_iter(listeners.map(|(_, name, step)| format!("{name}://{host}:{}", port + step))).join(",");
    let controllers = arguments.join.clone().unwrap_or_else(|| format!("{host}:{}", port + 1));
    let auto_join = arguments.join.is_some() && roles.contains("controller");
    let security = security_settings(dir);
    let (comment, nodes) = if arguments.node_id.is_some() { ("", 3) } else { ("# Only for a single node.\n", 1) };
    let replication = replication_defaults(nodes).map(|(key, value)| format!("{key}={value}\n")).collect::<String>();
    format!(
        "node.id={id}
process.roles={roles}
log.dirs={dir}/data
listeners={listeners}
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers={controllers}
controller.quorum.auto.join.enable={auto_join}
{security}
{comment}{replication}"
    )
}
