//! Canonical host names, as Java's `InetAddress.getCanonicalHostName` finds them.

use std::net::IpAddr;

/// The canonical name of each address of `host`, IPv4 first: its reverse name if that resolves back to the address,
/// otherwise the address as text. The call and each step block on the system's resolver.
pub fn canonical_names(host: &str) -> impl Iterator<Item = String> {
    Resolver::SYSTEM.canonical_names(host)
}

#[derive(Clone, Copy)]
pub(crate) struct Resolver {
    forward: fn(&str) -> Vec<IpAddr>,
    pub(crate) reverse: fn(IpAddr) -> Option<String>,
}

impl Resolver {
    pub(crate) const SYSTEM: Self = Self {
        forward: |name| dns_lookup::lookup_host(name).map(Iterator::collect).unwrap_or_default(),
        reverse: |ip| dns_lookup::lookup_addr(&ip).ok(),
    };

    pub(crate) fn canonical_names(self, host: &str) -> impl Iterator<Item = String> {
        let Self { forward, reverse } = self;
        let mut addresses = forward(host);
        addresses.sort_by_key(IpAddr::is_ipv6);
        let name = move |ip| reverse(ip).filter(|name| forward(name).contains(&ip)).unwrap_or_else(|| ip.to_string());
        addresses.into_iter().map(name)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const HOSTS: Resolver = Resolver {
        forward: |name| match &*name.to_lowercase() {
            "node1" | "node1.a.test" | "node" | "alias" => vec!["::1".parse().unwrap(), [10, 0, 0, 1].into()],
            "stale" => vec![[10, 0, 0, 2].into()],
            _ => Vec::new(),
        },
        reverse: |ip| match &*ip.to_string() {
            "10.0.0.1" => Some("Node1.a.test".to_owned()),
            "10.0.0.2" => Some("stale.a.test".to_owned()),
            _ => None,
        },
    };

    #[test]
    fn the_canonical_name_is_the_confirmed_reverse_name_or_the_address() {
        let names = |host| HOSTS.canonical_names(host).collect::<Vec<_>>().join(" ");
        assert_eq!(["alias", "stale", "unknown"].map(names), ["Node1.a.test ::1", "10.0.0.2", ""]);
    }
}
