//! `milena console`: serves the web console for any Kafka cluster.

pub mod token;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use milena_cli::connect::{self, Connection, Properties};
use milena_cli::failure::usage;
use milena_cli::output::{print, print_error, warn};
use milena_cli::profiles;
use milena_cli::signal::{Signal, Signals};
use milena_console::{Connect, Console, OidcProvider, Options, PathPrefix};
use milena_http::Server;
use milena_memory::{Budget, Use};
use milena_schema::{Codec, Memory, RegistryClient, SchemaCache};
use tempfile::NamedTempFile;

use super::oidc::{self, OidcArguments};
use crate::host::cgroup;

/// Tried in a login when the client configs name no mechanism.
const PASSWORD_MECHANISMS: [&str; 3] = ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"];
/// The flags that would mix one cluster's address or credentials with another's.
const ONE_CLUSTER_FLAGS: [&str; 4] = ["bootstrap_server", "profile", "command_config", "schema_registry"];

/// The arguments of `milena console`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The address to serve on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9081")]
    listen: String,
    /// The path under which a proxy serves the console, such as /kafka; the proxy may keep it or strip it
    #[arg(long, value_name = "PATH", default_value = "/")]
    path_prefix: PathPrefix,
    /// Let users switch between the clusters of these profiles, with the profiles' credentials
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', conflicts_with_all = ONE_CLUSTER_FLAGS)]
    profiles: Vec<String>,
    /// As --profiles, for every saved profile
    #[arg(long, conflicts_with = "profiles", conflicts_with_all = ONE_CLUSTER_FLAGS)]
    all_profiles: bool,
    /// Reject every change to the cluster
    #[arg(long)]
    read_only: bool,
    /// Make users log in with SASL, even if the client configs have credentials
    #[arg(long)]
    login: bool,
    /// Serve everyone with the client configs' credentials, without a token; for a proxy that authenticates users
    #[arg(long, conflicts_with = "login")]
    no_login: bool,
    /// A host name under which browsers reach the console; localhost and IP addresses always work
    #[arg(long, value_name = "NAME")]
    allowed_host: Vec<String>,
    /// A schema (.avsc, .proto or .json) for a topic's values; #MESSAGE selects a Protobuf message
    #[arg(long, value_name = "TOPIC=FILE[#MESSAGE]")]
    value_schema: Vec<String>,
    #[command(flatten)]
    connection: connect::Arguments,
    #[command(flatten)]
    oidc: OidcArguments,
}

/// The memory that the console's clusters share.
#[derive(Clone)]
struct Resources {
    budget: Budget,
    schemas: SchemaCache,
}

impl Resources {
    fn of_process() -> Self {
        let budget = Budget::new(cgroup::memory_limit(std::process::id()));
        Self { schemas: SchemaCache::new(Memory::new(budget.share(Use::Schemas))), budget }
    }

    fn adopt(&self, registry: Option<RegistryClient>) -> Option<Arc<RegistryClient>> {
        Some(registry?.with_cache(&self.schemas).into())
    }
}

/// Serves until Ctrl-C or SIGTERM.
///
/// # Errors
/// An argument is invalid, the cluster is unreachable, or the address is in use.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let has_profiles = arguments.all_profiles || !arguments.profiles.is_empty();
    let resources = &Resources::of_process();
    let (console, exposures) =
        if has_profiles { for_profiles(arguments, resources)? } else { for_one_cluster(arguments, resources)? };
    let context = || format!("cannot listen on {}; choose another address with --listen", arguments.listen);
    let listener = TcpListener::bind(&arguments.listen).with_context(context)?;
    let mut signals = Signals::listen(&[Signal::Interrupt, Signal::Terminate])?;
    let served = console.clone();
    let limits = milena_http::Options { memory: resources.budget.share(Use::HttpBodies).clone(), ..Default::default() };
    let server = Server::start(listener, limits, Arc::new(move |request| served.handle(request)))?;

    let bound = server.address();
    let address = if bound.ip().is_unspecified() { format!("localhost:{}", bound.port()) } else { bound.to_string() };
    let url = format!("http://{address}{}", arguments.path_prefix.as_str());
    let token_url = console.token_url(&url);
    if !server.address().ip().is_loopback() {
        match token_url {
            Some(_) => warn("the token reaches the console unencrypted, unless it is behind an HTTPS proxy"),
            None => exposures.iter().for_each(|exposure| warn(exposure)),
        }
    }
    let _file = announce(&url, token_url.as_deref())?;
    if !has_profiles && profiles::names().is_ok_and(|names| names.len() > 1) {
        print_error("milena: to switch between the clusters of your profiles, run `milena console --all-profiles`\n");
    }
    signals.block_on(async |signal| signal.await);
    Ok(ExitCode::SUCCESS)
}

/// Prints the console's address. Returns the file with the token's URL, which is deleted when it is dropped.
fn announce(url: &str, token_url: Option<&str>) -> Result<Option<NamedTempFile>> {
    let Some(token_url) = token_url.filter(|_| !token::can_print()) else {
        print(&format!("milena: console at {}\n", token_url.unwrap_or(url)));
        return Ok(None);
    };

    let file = token::write_url(&std::env::temp_dir(), token_url);
    let file = file.context("cannot write the URL with the console's token; set TMPDIR to a writable directory")?;
    print(&format!("milena: console at {url}\n{}\n", token::file_notice(file.path())));
    Ok(Some(file))
}

/// The console, and the warnings that apply if it has no token and other machines can reach it.
fn for_one_cluster(arguments: &Arguments, resources: &Resources) -> Result<(Console, BTreeSet<String>)> {
    let connection = arguments.connection.connection(Properties::new())?;
    let options =
        connected(options(arguments, &connection, arguments.oidc.provider()?, resources)?, &connection, resources)?;
    let exposures = BTreeSet::from([exposure(&options, "the cluster")]);
    let needs_token = needs_token(arguments, &options, &connection);
    Ok((Console::new(options, arguments.path_prefix.clone(), needs_token), exposures))
}

/// As [`for_one_cluster`], but connects to a cluster only when a visitor opens it, so that one that is down delays no other.
fn for_profiles(arguments: &Arguments, resources: &Resources) -> Result<(Console, BTreeSet<String>)> {
    let names = if arguments.all_profiles { profiles::names()? } else { arguments.profiles.clone() };
    let provider = arguments.oidc.provider()?;
    let mut clusters = Vec::new();
    let mut exposures = BTreeSet::new();
    let mut any_needs_token = false;
    for name in BTreeSet::from_iter(names.iter().map(|name| name.trim())) {
        let connection = arguments.connection.profile_connection(name);
        match connection
            .and_then(|connection| Ok((options(arguments, &connection, provider.clone(), resources)?, connection)))
        {
            Ok((options, connection)) => {
                exposures.insert(exposure(&options, name));
                any_needs_token |= needs_token(arguments, &options, &connection);
                let resources = resources.clone();
                let connect: Connect = Arc::new(move || connected(options.clone(), &connection, &resources));
                clusters.push((name.to_owned(), connect));
            }
            Err(error) if arguments.all_profiles => warn(&format!("continuing without {name}: {error:#}")),
            Err(error) => return Err(error.context(format!("cannot serve {name}"))),
        }
    }
    if clusters.is_empty() {
        return Err(usage!("there is no usable profile; `milena profile --help` shows how to save one"));
    }
    Ok((Console::with_clusters(clusters, hosts(arguments), arguments.path_prefix.clone(), any_needs_token), exposures))
}

/// Adds the registry that the cluster serves, unless visitors log in.
fn connected(
    mut options: Options,
    connection: &Connection,
    resources: &Resources,
) -> Result<Options, milena_client::Error> {
    if options.login.is_empty() {
        // Reports a wrong address or wrong credentials at once, and not after a page's retries.
        connect::run_client(connection, async |_| Ok::<_, milena_client::Error>(()))?;
        options.registry = options.registry.or_else(|| resources.adopt(milena_cli::registry::client(connection).ok()));
    }
    Ok(options)
}

fn needs_token(arguments: &Arguments, options: &Options, connection: &Connection) -> bool {
    options.login.is_empty() && !arguments.no_login && token::has_credentials(connection.properties())
}

fn exposure(options: &Options, cluster: &str) -> String {
    if options.login.is_empty() {
        format!("the console has no login: everyone who reaches it has this command's access to {cluster}")
    } else if options.login == [oidc::MECHANISM] {
        "session cookies reach the console unencrypted, unless it is behind an HTTPS proxy".to_owned()
    } else {
        "passwords reach the console unencrypted, unless it is behind an HTTPS proxy".to_owned()
    }
}

fn hosts(arguments: &Arguments) -> Vec<String> {
    let own = arguments.listen.rsplit_once(':').map(|(host, _)| host.to_owned());
    arguments.allowed_host.iter().cloned().chain(own).collect()
}

fn options(
    arguments: &Arguments,
    connection: &Connection,
    provider: Option<Arc<OidcProvider>>,
    resources: &Resources,
) -> Result<Options> {
    let mut options = Options::new(connection.builder());
    options.login = login_mechanisms(arguments, connection, provider.is_some())?;
    options.oidc = provider;
    options.read_only = arguments.read_only;
    options.hosts = hosts(arguments);
    options.registry = resources.adopt(RegistryClient::from_properties(connection.properties())?);
    options.memory = resources.budget.clone();
    for text in &arguments.value_schema {
        let (topic, file) = text.split_once('=').ok_or_else(|| usage!("--value-schema {text}: expected TOPIC=FILE"))?;
        let (file, message) = file.rsplit_once('#').map_or((file, None), |(file, message)| (file, Some(message)));
        options.schemas.insert(topic.to_owned(), Codec::from_file(Path::new(file), message)?);
    }
    Ok(options)
}

/// The mechanisms that visitors log in with, or none if they share the command's own access.
fn login_mechanisms(arguments: &Arguments, connection: &Connection, has_provider: bool) -> Result<Vec<String>> {
    let is_sasl = connection.property("security.protocol").is_some_and(|it| it.to_uppercase().starts_with("SASL_"));
    let is_usable =
        |name: &&str| is_sasl && connection.property("sasl.mechanism").is_none_or(|it| it.eq_ignore_ascii_case(name));
    let mechanisms: Vec<_> = PASSWORD_MECHANISMS.into_iter().filter(is_usable).map(str::to_owned).collect();
    if has_provider {
        // Without SASL, every visitor would have the command's own access.
        if !is_sasl {
            return Err(usage!("--oidc-issuer needs security.protocol=SASL_SSL or SASL_PLAINTEXT, with OAUTHBEARER"));
        }
        return Ok([mechanisms, vec![oidc::MECHANISM.to_owned()]].concat());
    }
    if arguments.login && mechanisms.is_empty() {
        return Err(usage!("--login needs security.protocol=SASL_SSL or SASL_PLAINTEXT, with PLAIN or SCRAM"));
    }
    Ok(if arguments.login || connection.property("sasl.jaas.config").is_none() { mechanisms } else { Vec::new() })
}
