//! Finds the user of this machine at the other end of a connection.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::{OnceCell, Semaphore};

use crate::{Connection, Request};

/// Those of Linux. `/proc/net` is only a link, which a service's sandbox may hide.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// A lookup reads all sockets of the machine, so it has a thread, and only one runs at a time.
static LOOKUPS: Semaphore = Semaphore::const_new(1);

/// The owner of a client's socket, which is looked up at most once.
#[derive(Debug, Default)]
pub struct LocalUser {
    /// The client's address and the server's, if both are on this machine.
    ends: Option<[SocketAddr; 2]>,
    id: OnceCell<Option<u32>>,
}

impl LocalUser {
    /// A user that needs no lookup.
    pub fn known(id: Option<u32>) -> Self {
        Self { ends: None, id: id.into() }
    }

    pub(crate) fn between(client: SocketAddr, server: SocketAddr) -> Self {
        let [client, server] = [client, server].map(canonical);
        let is_local = client.ip().is_loopback() || client.ip() == server.ip();
        Self { ends: is_local.then_some([client, server]), id: OnceCell::new() }
    }

    /// The id of the user who has sent a request. `None` for another machine, a closed socket, and a system other than Linux.
    pub async fn of(request: &Request) -> Option<u32> {
        let Self { ends, id } = &request.extensions().get::<Arc<Connection>>()?.user;
        let look_up = || async {
            let ends = (*ends)?;
            let permit = LOOKUPS.acquire().await;
            let job = move || {
                let _permit = permit;
                // A table that changes while it is read can skip a line.
                owner(ends).or_else(|| owner(ends))
            };
            tokio::task::spawn_blocking(job).await.ok()?
        };
        *id.get_or_init(look_up).await
    }
}

fn owner(ends: [SocketAddr; 2]) -> Option<u32> {
    let tables = TABLES.into_iter().filter_map(|path| File::open(path).ok());
    tables.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok)).find_map(|line| owner_in(&line, ends))
}

fn owner_in(line: &str, ends: [SocketAddr; 2]) -> Option<u32> {
    let fields = Vec::from_iter(line.split_ascii_whitespace());
    let [_, own, remote, _, _, _, _, user, _, inode, ..] = fields[..] else { return None };

    // A socket that its process has closed has no inode, and is listed as root's.
    let is_wanted = inode != "0" && [address(own)?, address(remote)?] == ends;
    if is_wanted { user.parse().ok() } else { None }
}

/// Parses `ADDRESS:PORT` in hex. The address is one or four words in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }

    let ip = match <[u8; 4]>::try_from(&*bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&*bytes).ok()?),
    };
    Some(canonical(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?)))
}

/// Either end of an IPv4 connection can be an IPv6 socket.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_socket_has_its_owner_only_while_it_is_open() {
        milena_testkit::wait::arm_watchdog();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ends = [client.local_addr().unwrap(), client.peer_addr().unwrap()];
        assert_eq!(owner(ends).or_else(|| owner(ends)), Some(std::fs::metadata("/proc/self").unwrap().uid()));

        drop(client);
        assert_eq!(owner(ends), None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv6_socket_can_be_the_client_of_an_ipv4_listener() {
        let ip = "0000000000000000FFFF00000100007F";
        let line = format!("0: {ip}:C000 {ip}:2378 01 00000000:00000000 00:00000000 00000000 1000 0 4711 1");
        let [client, server] = [0xC000, 9080].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));

        assert_eq!([[client, server], [server, client]].map(|ends| owner_in(&line, ends)), [Some(1000), None]);
    }
}
