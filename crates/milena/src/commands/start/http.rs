//! The HTTP listeners of the metrics and the console. They open before the node starts, so that probes get a response
//! during log recovery.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use milena::local_cluster::set_defaults;
use milena_cli::output::warn;
use milena_config::{BrokerConfig, Settings};
use milena_http::{Handler, Options, Server, TlsSource};
use milena_node::Monitor;
use milena_security::{ListenerSpec, NodeSecurity, Protocol};

use super::console::PendingConsole;
use super::routes::Routes;
use super::{bind, print_line};

const METRICS: &str = "milena.metrics.listener";
const CONSOLE: &str = "milena.console.listener";
const DEFAULT_ADDRESS: &str = "127.0.0.1:9080";

/// The keys of the listeners that the user has not asked for. The node also starts if they cannot be opened.
pub(super) struct DefaultListeners(Vec<&'static str>);

impl DefaultListeners {
    /// If `is_enabled`, gives the listeners that are not set the default address.
    pub(super) fn apply(is_enabled: bool, settings: &mut Settings) -> Self {
        let keys: Vec<_> =
            [CONSOLE, METRICS].into_iter().filter(|key| is_enabled && settings.get(key).is_none()).collect();
        set_defaults(settings, "start", keys.iter().map(|key| (*key, DEFAULT_ADDRESS.to_owned())));
        Self(keys)
    }

    /// Turns an error into a warning if it concerns only default listeners.
    fn tolerate<T>(&self, keys: &[&str], result: Result<T>) -> Result<Option<T>> {
        let names = keys.join(" and ");
        match result {
            Err(error) if keys.iter().all(|key| self.0.contains(key)) => {
                warn(&format!("{error:#}; continuing without {names}, which --override can set"));
                Ok(None)
            }
            result => result.map(Some).context(names),
        }
    }
}

/// The value of a listener's setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Address<'a> {
    is_tls: bool,
    /// Empty for all interfaces.
    host: &'a str,
    port: u16,
}

impl<'a> Address<'a> {
    fn of(key: &str, value: Option<&'a str>) -> Result<Option<Self>> {
        let parse =
            |text| Self::parse(text).with_context(|| format!("{key}={text}: expected HOST:PORT or https://HOST:PORT"));
        value.filter(|text| !text.is_empty()).map(parse).transpose()
    }

    fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (host, port) = rest.trim_end_matches('/').rsplit_once(':')?;
        let is_valid = ["http", "https"].contains(&scheme) && !host.contains([',', '/']);
        is_valid.then_some(Self { is_tls: scheme == "https", host, port: port.parse().ok()? })
    }

    fn url(self, bound: SocketAddr) -> String {
        let host = if bound.ip().is_unspecified() { "localhost" } else { self.host };
        format!("{}://{host}:{}", if self.is_tls { "https" } else { "http" }, bound.port())
    }
}

/// The open listeners. Dropping it closes them.
#[derive(Default)]
pub(super) struct HttpServers {
    servers: Vec<Server>,
    /// With its URL.
    console: Option<(PendingConsole, String)>,
    metrics_url: Option<String>,
}

impl HttpServers {
    /// Opens the listeners in the first node's settings, for all `nodes`.
    pub(super) fn start(nodes: &[(&BrokerConfig, &Monitor)], defaults: &DefaultListeners) -> Result<Self> {
        let ((config, monitor), mut http) = (nodes[0], Self::default());
        let monitors = || nodes.iter().map(|(_, monitor)| Monitor::clone(monitor)).collect();
        let mut metrics = Address::of(METRICS, config.milena_metrics_listener())?;
        if let Some(address) = Address::of(CONSOLE, config.milena_console_listener())?
            && (config.is_broker() || !defaults.0.contains(&CONSOLE))
            && let Some(console) = defaults.tolerate(&[CONSOLE], PendingConsole::new(config, monitor, address.host))?
        {
            let is_shared = metrics.take_if(|metrics| *metrics == address).is_some();
            let keys: &[&str] = if is_shared { &[CONSOLE, METRICS] } else { &[CONSOLE] };
            let routes =
                |hosts| Routes::handler(if is_shared { monitors() } else { Vec::new() }, Some(console.slot()), hosts);
            if let Some(bound) = defaults.tolerate(keys, http.open(address, &routes, nodes))? {
                if !bound.ip().is_loopback() {
                    console.warn_of_exposure(address.is_tls);
                }
                http.metrics_url = is_shared.then(|| address.url(bound));
                http.console = Some((console, address.url(bound)));
            }
        }
        if let Some(address) = metrics {
            let bound = defaults
                .tolerate(&[METRICS], http.open(address, &|hosts| Routes::handler(monitors(), None, hosts), nodes))?;
            http.metrics_url = bound.map(|bound| address.url(bound));
        }
        Ok(http)
    }

    fn open(
        &mut self,
        address: Address<'_>,
        routes: &dyn Fn(Option<Vec<String>>) -> Handler,
        nodes: &[(&BrokerConfig, &Monitor)],
    ) -> Result<SocketAddr> {
        let Address { host, port, is_tls } = address;
        let mut own = nodes.iter().flat_map(|(config, _)| config.listeners());
        ensure!(port == 0 || own.all(|listener| listener.port != port), "a Kafka listener has the port {port}");
        let options = Options { tls: is_tls.then(|| tls(nodes[0].0)).transpose()?, ..Options::default() };
        let hosts = [nodes[0].0.milena_console_allowed_hosts(), &["localhost".into(), host.into()]].concat();
        let server = bind(host, port).and_then(|listener| {
            let hosts = listener.local_addr()?.ip().is_loopback().then_some(hosts);
            Server::start(listener, options, routes(hosts))
        });
        let server = server.with_context(|| format!("cannot listen on {host}:{port}"))?;
        let bound = server.address();
        self.servers.push(server);
        Ok(bound)
    }

    /// Opens the console of a ready node, and prints the addresses. `bound` has the ports that the system has chosen.
    pub(super) fn announce(&mut self, bound: &[(&str, SocketAddr)]) {
        if let Some((console, url)) = self.console.take() {
            console.mount(bound);
            print_line(format_args!("milena: console at {url}"));
        }
        if let Some(url) = &self.metrics_url {
            print_line(format_args!("milena: metrics at {url}/metrics"));
        }
    }
}

/// TLS as for a Kafka listener named HTTPS. Each connection checks whether the stores have been replaced.
fn tls(config: &BrokerConfig) -> Result<TlsSource> {
    const NAME: &str = "HTTPS";
    let spec =
        ListenerSpec { name: NAME.into(), protocol: Protocol { tls: true, sasl: false }, accepts: true, target: None };
    let security = NodeSecurity::new(vec![spec], &config.effective().iter().collect());
    let listener = security.listener(NAME)?.expect("the listener is not PLAINTEXT");
    Ok(Arc::new(move || {
        for error in security.reload(None).into_iter().filter_map(|(_, outcome)| outcome.err()) {
            tracing::warn!(listener = NAME, "keeping the previous TLS stores: {error}");
        }
        Arc::clone(&listener.tls().expect("the listener has TLS").config)
    }))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_taken_port_is_an_error_only_if_the_user_chose_it() {
        let (taken, mut settings) = (TcpListener::bind("127.0.0.1:0").unwrap(), Settings::new());
        set_defaults(
            &mut settings,
            "test",
            [CONSOLE, METRICS].map(|key| (key, taken.local_addr().unwrap().to_string())),
        );
        let config = BrokerConfig::load(&settings).unwrap();
        let start = |keys| HttpServers::start(&[(&config, &Monitor::new(&config))], &DefaultListeners(keys));
        assert!(start(vec![CONSOLE, METRICS]).is_ok_and(|http| http.console.is_none() && http.metrics_url.is_none()));
        assert!(start(vec![CONSOLE]).is_err());
    }
}
