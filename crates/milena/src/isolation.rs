//! Keeps a broker for tests, and its clients, apart from other clusters and their files.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use milena_config::BrokerConfig;

/// The hosts at which a client reaches a listener on loopback or on all interfaces.
const LOCAL_HOSTS: [&str; 6] = ["", "localhost", "127.0.0.1", "::1", "0.0.0.0", "::"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// ApiVersions v0, which needs no login: the size, the API key, the version, the correlation id and an empty client id.
const PROBE: &[u8] = b"\0\0\0\x0a\0\x12\0\0test\0\0";

/// The folder for temporary data directories. `log.dirs` would split a path at its commas.
pub fn temp_dir() -> PathBuf {
    let dir = std::env::temp_dir();
    if dir.to_string_lossy().contains(',') { PathBuf::from("/tmp") } else { dir }
}

/// The advertised hosts and ports that the node does not listen on.
pub fn foreign_addresses(config: &BrokerConfig) -> Vec<(&str, u16)> {
    // An advertised port 0 becomes the listener's own.
    let is_own =
        |host, port| port == 0 || config.listeners().iter().any(|it| it.port == port && listens_at(&it.host, host));

    let advertised = config.advertised_listeners().iter().map(|it| (it.host.as_str(), it.port));
    advertised.filter(|&(host, port)| !is_own(host, port)).collect()
}

/// Whether a listener that is bound to `bound` gets the connections to `host`, such as the name of its container.
fn listens_at(bound: &str, host: &str) -> bool {
    bound == host
        || [bound, host].iter().all(|it| LOCAL_HOSTS.contains(it))
        || (["", "0.0.0.0", "::"].contains(&bound) && TcpListener::bind((host, 0)).is_ok())
}

/// Checks the advertised addresses before the node starts. A test's proxy passes, since nothing responds behind it yet.
///
/// # Errors
/// A broker already responds at one of them.
pub fn check_advertised(config: &BrokerConfig) -> Result<()> {
    for (host, port) in foreign_addresses(config) {
        let host = if host.is_empty() { "localhost" } else { host };
        let mut addresses = (host, port).to_socket_addrs().into_iter().flatten();
        ensure!(
            !addresses.any(|address| is_broker(address).unwrap_or(false)),
            "advertised.listeners would send the test's clients to another broker, which runs at {host}:{port}; remove \
             that setting"
        );
    }
    Ok(())
}

fn is_broker(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect_timeout(&address, PROBE_TIMEOUT)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(PROBE)?;

    let mut size_and_id = [0; 8];
    stream.read_exact(&mut size_and_id)?;
    Ok(size_and_id.ends_with(b"test"))
}

#[cfg(test)]
mod tests {
    #[test]
    #[cfg(target_os = "linux")]
    fn a_listener_on_all_interfaces_has_each_address_of_its_machine() {
        for (bound, host, expected) in
            [("", "127.0.0.2", true), ("127.0.0.1", "127.0.0.2", false), ("", "192.0.2.77", false)]
        {
            assert_eq!(super::listens_at(bound, host), expected, "{bound} {host}");
        }
    }
}
