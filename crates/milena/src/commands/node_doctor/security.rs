//! Checks the certificates and the authentication of a node's listeners.

use std::net::IpAddr;

use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_io::{Clock, RealClock};
use milena_operations::doctor::{Findings, Level, renewal_advice};
use milena_security::NodeSecurity;

pub(super) fn check(config: &BrokerConfig, security: &NodeSecurity, findings: &mut Findings) {
    for user in config.super_users().filter(|user| user.split(',').skip(1).any(|it| it.trim().starts_with("User:"))) {
        let problem = format!("super.users: {user:?} is one principal");
        findings.add(Level::Warning, "security", problem, "Separate principals with semicolons.");
    }
    for listener in config.listeners() {
        let mut warn = |problem: String, advice: &str| {
            findings.add(Level::Warning, "security", format!("listener {}: {problem}", listener.name), advice);
        };
        let secured = match security.listener(&listener.name) {
            Ok(secured) => secured,
            Err(error) => {
                warn(error.to_string(), "The listener stays closed, so the node can run only on its own.");
                continue;
            }
        };
        if is_open(config, listener) {
            let advice = "Use SASL or ssl.client.auth=required, unless the network is trusted. See `docs/reference/security.md`.";
            warn("it accepts connections from the network without authentication".to_owned(), advice);
        }
        if secured.as_ref().and_then(|secured| secured.sasl()).is_some_and(|sasl| sasl.accepts_unsigned_tokens()) {
            let advice = "Set a JWKS URL and the validating callback handler. See `docs/reference/security.md`.";
            warn("it accepts unsigned OAuth tokens, so any client can log in as any user".to_owned(), advice);
        }
        if secured.as_ref().and_then(|secured| secured.sasl()).is_some_and(|sasl| sasl.has_empty_jwks()) {
            warn("its JWKS has no usable signing key".to_owned(), "Check sasl.oauthbearer.jwks.endpoint.url.");
        }
        if let Some(problem) = secured.as_ref().and_then(|secured| secured.take_problem()) {
            warn(problem.error.to_string(), "A node of a cluster may fail to start. See `docs/reference/security.md`.");
        }
        for used in secured.iter().flat_map(|secured| secured.certificates()) {
            if let Some(problem) = used.problem(RealClock::new().now_ms() / 1000) {
                let name =
                    if used.is_authority { format!("the CA {:?}", used.subject) } else { "its certificate".into() };
                warn(format!("{name} {problem}"), renewal_advice(used.is_authority));
            }
        }
        let tls = secured.and_then(|secured| secured.tls());
        let Some(certificate) = tls.as_ref().map(|tls| &tls.certificate) else { continue };
        let mut advertised = config.advertised_listeners().iter().chain(config.advertised_controller_listeners());
        let Some(Listener { host, .. }) = advertised.find(|it| it.name == listener.name && !it.host.is_empty()) else {
            continue;
        };
        let ends_in_number = host.rsplit_once('.').is_some_and(|(_, label)| label.parse::<u64>().is_ok());
        if ends_in_number && host.parse::<IpAddr>().is_err() {
            let advice = "Advertise a name with a letter in its last label. See `docs/reference/security.md`.";
            warn(format!("clients that send the host {host} as server name indication cannot connect"), advice);
        }
        if !certificate.is_for_host(host) {
            let advice = "Add the host to the certificate's alternative names, or change advertised.listeners.";
            warn(format!("its certificate is not valid for the advertised host {host}"), advice);
        }
    }
}

fn is_open(config: &BrokerConfig, Listener { name, host, protocol, .. }: &Listener) -> bool {
    let is_local = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    let is_mutual =
        protocol.has_tls() && config.for_listener(name, "ssl.client.auth").text().as_deref() == Some("required");
    !(is_local || is_mutual || protocol.has_sasl())
}
