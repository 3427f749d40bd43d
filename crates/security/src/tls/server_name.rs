//! Passes the host of a connection through rustls, whose `ServerName` cannot hold a name such as `kafka.1`.

use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::certificate::host;

/// A last label that makes such a name acceptable to rustls. No legal name ends in it, and it is never sent.
const SUFFIX: &str = "._";
/// Replaces a host that even [`SUFFIX`] does not help. It matches no certificate.
const ILLEGAL: &str = "_illegal_host_name";

/// The arguments of rustls for a connection to `host`, with a configuration from this crate.
///
/// The server name indication is off for a name that Java's servers or rustls reject.
pub fn for_host(mut config: Arc<ClientConfig>, host: &str) -> (Arc<ClientConfig>, ServerName<'static>) {
    let host = host::normalize(host);
    if let Some(address) = host::address(host) {
        return (config, address.into());
    }
    if host::is_legal(host)
        && let Ok(name) = ServerName::try_from(host)
    {
        return (config, name.to_owned());
    }
    Arc::make_mut(&mut config).enable_sni = false;
    let name = ServerName::try_from(format!("{host}{SUFFIX}")).or(ILLEGAL.try_into());
    (config, name.expect("rustls allows underscores"))
}

/// The host that [`for_host`] has put into `name`.
pub(super) fn host_of(name: &ServerName<'_>) -> String {
    let name = name.to_str();
    name.strip_suffix(SUFFIX).unwrap_or(&name).to_owned()
}
