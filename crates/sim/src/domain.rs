//! The domain of a host's name selects its cluster: `node-1.b` and `clients.b` belong together, and so do all hosts
//! without a domain.

pub(crate) fn domain(host: &str) -> &str {
    host.split_once('.').map_or("", |(_, domain)| domain)
}

pub(crate) fn cluster_id(host: &str) -> String {
    format!("SimulatedClusterId{:0>3}A", domain(host))
}
