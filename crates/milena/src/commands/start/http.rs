//! The HTTP listeners of the metrics, the console, the schema registry and the REST proxy. They open before the node starts,
//! so that probes get a response during log recovery.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use milena::local_cluster::set_defaults;
use milena::services::{
    Address, CONSOLE, DEFAULT, METRICS, REGISTRY, REST, RegistryService, SERVICES, TlsAudit, metrics_address,
};
use milena_audit::Via;
use milena_cli::output::warn;
use milena_config::{BrokerConfig, Settings};
use milena_http::{Handler, Options, Server};
use milena_memory::Use;
use milena_node::{Monitor, Node, https_source};
use milena_schema::{Memory, SchemaCache};

use super::console::PendingConsole;
use super::print_line;
use super::rest::RestService;
use super::routes::Routes;

/// The keys of the listeners that the user has not asked for. The node also starts if they cannot be opened.
pub(super) struct DefaultListeners(Vec<&'static str>);

impl DefaultListeners {
    /// Gives the listeners that are not set their default addresses, unless the user has a configuration file. With
    /// `--secure`, the registry has TLS and the `secure_host` of the node's certificate.
    pub(super) fn apply(secure_host: Option<&str>, settings: &mut Settings) -> Self {
        let is_enabled = secure_host.is_some() || !settings.has_file();
        let unset = Vec::from_iter(SERVICES.into_iter().filter(|(key, _)| is_enabled && settings.get(key).is_none()));
        let defaults = unset.iter().map(|&(key, address)| match (key, secure_host, address.rsplit_once(':')) {
            (REGISTRY, Some(host), Some((_, port))) => (key, format!("https://{host}:{port}")),
            _ => (key, address.to_owned()),
        });
        set_defaults(settings, "start", defaults);
        Self(unset.into_iter().map(|(key, _)| key).collect())
    }

    /// The metrics have no login, so they have the names that ACLs hide only at an address that the user has chosen.
    fn hides_names(&self, config: &BrokerConfig) -> bool {
        config.has_authorizer() && (self.0.contains(&METRICS) || config.milena_metrics_listener() == Some(DEFAULT))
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

/// The open listeners. Dropping it closes them.
#[derive(Default)]
pub(super) struct HttpServers {
    servers: Vec<Server>,
    console: Option<PendingConsole>,
    pub(super) console_url: Option<String>,
    metrics_url: Option<String>,
    registry: Option<RegistryService>,
    rest: Option<RestService>,
    tls_audit: TlsAudit,
}

impl HttpServers {
    /// Opens the listeners in the first node's settings, for all `nodes`.
    pub(super) fn start(nodes: &[(&BrokerConfig, &Monitor)], defaults: &DefaultListeners) -> Result<Self> {
        let (config, monitor) = nodes[0];
        let configs = &Vec::from_iter(nodes.iter().map(|(config, _)| *config));
        let mut http = Self::default();
        let schemas = &SchemaCache::new(Memory::new(monitor.memory().share(Use::Schemas)));
        let monitors = || nodes.iter().map(|(_, monitor)| Monitor::clone(monitor)).collect();
        let mut metrics = Address::of(METRICS, metrics_address(config))?;
        let hides_names = defaults.hides_names(config);
        if let Some(address) = Address::of(CONSOLE, config.milena_console_listener())?
            && (config.is_broker() || !defaults.0.contains(&CONSOLE))
            && let Some(console) =
                defaults.tolerate(&[CONSOLE], PendingConsole::new(config, monitor, schemas, address.host))?
        {
            let is_shared = metrics.take_if(|metrics| *metrics == address).is_some();
            let keys: &[&str] = if is_shared { &[CONSOLE, METRICS] } else { &[CONSOLE] };
            let shared = || if is_shared { monitors() } else { Vec::new() };
            let routes = |hosts| Routes::handler(shared(), hides_names, Some(console.slot()), hosts);
            if let Some(bound) = defaults.tolerate(keys, http.open(address, &routes, configs, monitor))? {
                if !bound.ip().is_loopback() {
                    console.warn_of_exposure(address.is_tls);
                }
                http.metrics_url = is_shared.then(|| address.url(bound));
                http.console_url = Some(address.url(bound) + console.prefix.as_str());
                http.console = Some(console);
            }
        }
        if let Some(address) = metrics {
            let routes = |hosts| Routes::handler(monitors(), hides_names, None, hosts);
            let bound = defaults.tolerate(&[METRICS], http.open(address, &routes, configs, monitor))?;
            http.metrics_url = bound.map(|bound| address.url(bound));
        }
        // After those, so that its default port yields to a configured one.
        http.open_registry(configs, monitor, schemas, defaults)?;
        http.open_rest(configs, monitor, schemas).context(REST)?;
        Ok(http)
    }

    fn open(
        &mut self,
        address: Address<'_>,
        routes: &dyn Fn(Option<Vec<String>>) -> Handler,
        nodes: &[&BrokerConfig],
        monitor: &Monitor,
    ) -> Result<SocketAddr> {
        let options = Options {
            tls: address.is_tls.then(|| https_source(nodes[0])).transpose()?,
            on_tls_failure: Some(self.tls_audit.hook(Via::Console)),
            memory: monitor.memory().share(Use::HttpBodies).clone(),
            ..Options::default()
        };
        let server = address.serve(nodes, options, routes)?;
        let bound = server.address();
        self.servers.push(server);
        Ok(bound)
    }

    fn open_registry(
        &mut self,
        nodes: &[&BrokerConfig],
        monitor: &Monitor,
        schemas: &SchemaCache,
        defaults: &DefaultListeners,
    ) -> Result<()> {
        let Some(address) = Address::of(REGISTRY, nodes[0].milena_registry_listener())? else { return Ok(()) };
        if nodes[0].is_broker() {
            self.registry = defaults.tolerate(&[REGISTRY], RegistryService::open(address, nodes, monitor.memory()))?;
        } else if !defaults.0.contains(&REGISTRY) {
            warn(&format!("{REGISTRY} has no effect on a node that is only a controller"));
        }
        let Some(registry) = &self.registry else { return Ok(()) };
        registry.exposure().into_iter().for_each(warn);
        if let Some(console) = &mut self.console
            && let Err(error) = console.use_registry(&registry.socket_url(), nodes[0], schemas)
        {
            warn(&format!("the console cannot use the schema registry: {error:#}"));
        }
        Ok(())
    }

    fn open_rest(&mut self, nodes: &[&BrokerConfig], monitor: &Monitor, schemas: &SchemaCache) -> Result<()> {
        let Some(address) = Address::of(REST, nodes[0].milena_rest_listener())? else { return Ok(()) };
        if nodes[0].is_broker() {
            let registry_url = self.registry.as_ref().map(RegistryService::socket_url);
            self.rest = Some(RestService::open(address, nodes, monitor, registry_url.as_deref(), schemas)?);
        } else {
            warn(&format!("{REST} has no effect on a node that is only a controller"));
        }
        Ok(())
    }

    pub(super) fn rest_url(&self) -> Option<&str> {
        self.rest.as_ref().map(|rest| &*rest.url)
    }

    /// Lets the requests with records finish. Call it before the broker stops.
    pub(super) fn drain(&self) {
        self.rest.iter().for_each(RestService::drain);
    }

    /// The address that the schema registry is bound to, or an empty text.
    pub(super) fn registry_setting(&self) -> &str {
        self.registry.as_ref().map_or("", |registry| &registry.setting)
    }

    pub(super) fn registry_url(&self) -> Option<&str> {
        self.registry.as_ref().map(|registry| &*registry.url)
    }

    /// Opens the console, the registry and the REST proxy of ready nodes, and prints the addresses.
    pub(super) fn announce(&mut self, nodes: &[&Node]) {
        if let Some((mut console, url)) = self.console.take().zip(self.console_url.as_ref()) {
            self.tls_audit.attach(nodes[0]);
            nodes[0].audit_log().into_iter().for_each(|log| console.use_audit_log(log));
            console.mount(&Vec::from_iter(nodes[0].addresses()), url);
        }
        if let Some(url) = &self.metrics_url {
            print_line(format_args!("milena: metrics at {url}/metrics"));
        }
        if let Some(registry) = &self.registry {
            nodes.iter().for_each(|node| registry.mount(node));
            print_line(format_args!("milena: schema registry at {}", registry.url));
        }
        if let Some(rest) = &mut self.rest {
            rest.mount(nodes[0]);
            print_line(format_args!("milena: REST proxy at {}", rest.url));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use milena_config::effect::STANDARD_AUTHORIZER;

    use super::*;

    #[test]
    fn a_taken_port_is_an_error_only_if_the_user_chose_it() {
        // The warnings go to the standard error of the process.
        milena_testkit::in_own_process(|| {
            let taken = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut settings = Settings::new();
            set_defaults(
                &mut settings,
                "test",
                [CONSOLE, METRICS, REGISTRY].map(|key| (key, taken.local_addr().unwrap().to_string())),
            );
            let config = BrokerConfig::load(&settings).unwrap();
            let start = |keys| HttpServers::start(&[(&config, &Monitor::new(&config))], &DefaultListeners(keys));
            let http = start(vec![CONSOLE, METRICS, REGISTRY]).unwrap();
            assert!(http.console.is_none() && http.metrics_url.is_none() && http.registry_setting().is_empty());
            assert!(start(vec![CONSOLE, REGISTRY]).is_err());
            assert!(start(vec![CONSOLE, METRICS]).is_err());
        });
    }

    #[test]
    fn an_authorizer_hides_names_unless_the_user_has_chosen_the_address() {
        let packaged = include_str!("../../../../../deploy/debian/server.properties");
        let edited = format!("{packaged}{METRICS}=127.0.0.1:9080");
        for (file, is_hidden) in [(None, true), (Some(packaged), true), (Some(&edited), false)] {
            let mut settings = Settings::new();
            if let Some(text) = file {
                settings.file("server.properties".as_ref(), text).unwrap();
            }
            settings.override_flag(&format!("authorizer.class.name={STANDARD_AUTHORIZER}")).unwrap();

            let defaults = DefaultListeners::apply(None, &mut settings);
            let config = BrokerConfig::load(&settings).unwrap();
            assert_eq!(metrics_address(&config), Some("127.0.0.1:9080"));
            assert_eq!(defaults.hides_names(&config), is_hidden, "{file:?}");
        }
    }

    #[test]
    fn the_registry_has_its_default_address_only_without_a_file() {
        for (secure_host, has_file, expected) in
            [(None, false, Some("127.0.0.1:8081")), (None, true, None), (Some("a"), true, Some("https://a:8081"))]
        {
            let mut settings = Settings::new();
            if has_file {
                settings.file("server.properties".as_ref(), "node.id=1").unwrap();
            }
            DefaultListeners::apply(secure_host, &mut settings);
            assert_eq!(settings.get(REGISTRY).map(|it| &*it.value), expected);
        }
    }
}
