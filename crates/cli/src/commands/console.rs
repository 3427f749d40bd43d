//! `milena console`: serves the web console for any Kafka cluster.

use std::net::TcpListener;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use milena_console::{Console, Options};
use milena_http::Server;
use milena_schema::{Codec, RegistryClient};

use crate::connect::{self, Connection, Properties};
use crate::failure::usage;
use crate::output::{print, warn};
use crate::signal::{Signal, Signals};

/// Tried in a login when the client configs name no mechanism.
const PASSWORD_MECHANISMS: [&str; 3] = ["SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"];

/// The arguments of `milena console`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The address to serve on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9081")]
    listen: String,
    /// Reject every change to the cluster
    #[arg(long)]
    read_only: bool,
    /// Make visitors log in with SASL, even if the client configs have credentials
    #[arg(long)]
    login: bool,
    /// A host name under which browsers reach the console; localhost and IP addresses always work
    #[arg(long, value_name = "NAME")]
    allowed_host: Vec<String>,
    /// A schema (.avsc, .proto or .json) for a topic's values; #MESSAGE selects a Protobuf message
    #[arg(long, value_name = "TOPIC=FILE[#MESSAGE]")]
    value_schema: Vec<String>,
    #[command(flatten)]
    connection: connect::Arguments,
}

/// Serves until Ctrl-C or SIGTERM.
///
/// # Errors
/// An argument is invalid, the cluster is unreachable, or the address is in use.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let connection = arguments.connection.connection(Properties::new())?;
    let mut options = options(arguments, &connection)?;
    let is_shared = options.login.is_empty();
    if is_shared {
        // Reports a wrong address or wrong credentials here instead of on every page.
        connect::run_client(&connection, async |_| anyhow::Ok(()))?;
        options.registry = options.registry.or_else(|| crate::registry::client(&connection).ok().map(Arc::new));
    }
    let context = || format!("cannot listen on {}; choose another address with --listen", arguments.listen);
    let listener = TcpListener::bind(&arguments.listen).with_context(context)?;
    let mut signals = Signals::listen(&[Signal::Interrupt, Signal::Terminate])?;
    let console = Console::new(options);
    let server = Server::start(listener, Default::default(), Arc::new(move |request| console.handle(request)))?;
    match (server.address().ip().is_loopback(), is_shared) {
        (true, _) => {}
        (false, true) => {
            warn("the console has no login: everyone who reaches it has this command's access to the cluster")
        }
        (false, false) => warn("passwords reach the console unencrypted, unless it is behind an HTTPS proxy"),
    }
    print(&format!("milena: console at http://{}\n", server.address()));
    signals.block_on(async |signal| signal.await);
    Ok(ExitCode::SUCCESS)
}

fn options(arguments: &Arguments, connection: &Connection) -> Result<Options> {
    let mut options = Options::new(connection.builder());
    options.login = login_mechanisms(arguments, connection)?;
    options.read_only = arguments.read_only;
    options.hosts.clone_from(&arguments.allowed_host);
    options.hosts.extend(arguments.listen.rsplit_once(':').map(|(host, _)| host.to_owned()));
    options.registry = RegistryClient::from_properties(connection.properties())?.map(Arc::new);
    for text in &arguments.value_schema {
        let (topic, file) = text.split_once('=').ok_or_else(|| usage!("--value-schema {text}: expected TOPIC=FILE"))?;
        let (file, message) = file.rsplit_once('#').map_or((file, None), |(file, message)| (file, Some(message)));
        options.schemas.insert(topic.to_owned(), Codec::from_file(Path::new(file), message)?);
    }
    Ok(options)
}

/// The mechanisms that visitors log in with, or none if they share the command's own access.
fn login_mechanisms(arguments: &Arguments, connection: &Connection) -> Result<Vec<String>> {
    let is_sasl = connection.property("security.protocol").is_some_and(|it| it.to_uppercase().starts_with("SASL_"));
    let is_usable =
        |name: &&str| is_sasl && connection.property("sasl.mechanism").is_none_or(|it| it.eq_ignore_ascii_case(name));
    let mechanisms: Vec<_> = PASSWORD_MECHANISMS.into_iter().filter(is_usable).map(str::to_owned).collect();
    if arguments.login && mechanisms.is_empty() {
        return Err(usage!("--login needs security.protocol=SASL_SSL or SASL_PLAINTEXT, with PLAIN or SCRAM"));
    }
    Ok(if arguments.login || connection.property("sasl.jaas.config").is_none() { mechanisms } else { Vec::new() })
}
