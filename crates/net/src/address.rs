//! Host names and addresses, resolved and printed as a JVM does by default. Java clients connect to the address that their own
//! JVM picks, so a broker must pick the same one.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;

/// The address of a host name or literal: the first IPv4 address, or the first IPv6 address if there is none.
///
/// # Errors
/// The resolver's error.
pub fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if let Some(ip) = literal(host) {
        return Ok(SocketAddr::new(ip, port));
    }
    preferred((host, port).to_socket_addrs()?).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    addresses.min_by_key(SocketAddr::is_ipv6)
}

/// Parses the literals that the system's resolver reads differently from Java. A link-local address is left to the resolver,
/// which knows the interface that its zone names.
fn literal(host: &str) -> Option<IpAddr> {
    // Leading zeros do not mean octal.
    let octets: Option<Vec<u8>> = host.split('.').map(|octet| octet.parse().ok()).collect();
    if let Some(&[a, b, c, d]) = octets.as_deref() {
        return Some(Ipv4Addr::new(a, b, c, d).into());
    }
    let ip: Ipv6Addr = host.split_once('%').map_or(host, |(ip, _zone)| ip).parse().ok()?;
    (!ip.is_unicast_link_local()).then(|| ip.to_canonical())
}

/// The name that a listener without a host advertises: Java's `InetAddress.getLocalHost().getCanonicalHostName()`. Looked up
/// once per process.
pub fn canonical_host_name() -> &'static str {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let canonical = milena_security::canonical_names(&host).next();
        // A host name without an address, on which Kafka fails to start, is used as it is.
        canonical.map_or(host, |name| name.parse().map_or(name, java_text))
    });
    &NAME
}

/// An address as Java prints it: IPv6 without `::`.
pub fn java_text(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => ip.segments().map(|segment| format!("{segment:x}")).join(":"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_ipv4_address_is_preferred() {
        let pick = |all: &[&str]| preferred(all.iter().map(|text| text.parse().unwrap())).unwrap().to_string();
        assert_eq!(pick(&["[::1]:1", "127.0.0.2:1", "127.0.0.1:1"]), "127.0.0.2:1");
        assert_eq!(pick(&["[::2]:1", "[::1]:1"]), "[::2]:1");
    }

    #[test]
    fn literals_mean_what_they_mean_in_java() {
        let cases = [
            ("[::1]", "0:0:0:0:0:0:0:1"),
            ("::1%lo", "0:0:0:0:0:0:0:1"),
            ("::ffff:127.0.0.1", "127.0.0.1"),
            ("010.0.0.001", "10.0.0.1"),
            ("127.1", "127.0.0.1"),
            ("0", "0.0.0.0"),
        ];
        for (host, expected) in cases {
            assert_eq!(java_text(resolve(host, 1).unwrap().ip()), expected, "{host}");
        }
        assert_eq!(resolve("fe80::1%1", 9).unwrap().to_string(), "[fe80::1%1]:9");
    }
}
