//! Finds the user of this machine at the other end of a connection.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;

use tokio::sync::{OnceCell, Semaphore};

use crate::{Connection, Request};

/// Those of Linux. `/proc/net` is only a link, which a service's sandbox may hide.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];

/// No user has this id. It stands for a lookup that has failed, whose client may well be local.
const UNKNOWN: u32 = u32::MAX;

/// A lookup reads all sockets of the machine, so it has a thread, and only one runs at a time.
static LOOKUPS: Semaphore = Semaphore::const_new(1);

/// The owner of a client's socket, which is looked up at most once.
#[derive(Debug, Default)]
pub struct LocalUser {
    /// The client's address and the server's.
    ends: Option<[SocketAddr; 2]>,
    id: OnceCell<Option<u32>>,
}

impl LocalUser {
    /// A user that needs no lookup.
    pub fn known(id: Option<u32>) -> Self {
        Self { ends: None, id: id.into() }
    }

    pub(crate) fn between(client: SocketAddr, server: SocketAddr) -> Self {
        Self { ends: Some([client, server].map(canonical)), id: OnceCell::new() }
    }

    /// The id of the user who has sent a request. `None` for another machine, a closed socket, and a system other than Linux.
    pub async fn of(request: &Request) -> Option<u32> {
        let Self { ends, id } = &request.extensions().get::<Arc<Connection>>()?.user;
        let look_up = || async {
            let Some(ends) = *ends else { return Ok(None) };
            let permit = LOOKUPS.acquire().await;
            let job = move || {
                let _permit = permit;
                look_up(ends)
            };
            tokio::task::spawn_blocking(job).await?
        };
        id.get_or_try_init(look_up).await.map_or(Some(UNKNOWN), |id| *id)
    }
}

fn look_up(ends @ [client, server]: [SocketAddr; 2]) -> io::Result<Option<u32>> {
    // Only an address of this machine can be bound.
    let is_remote =
        || UdpSocket::bind((client.ip(), 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
    if !client.ip().is_loopback() && client.ip() != server.ip() && is_remote() {
        return Ok(None);
    }

    // A table that changes while it is read can skip a line.
    match owner(ends)? {
        None => owner(ends),
        found => Ok(found),
    }
}

fn owner(ends: [SocketAddr; 2]) -> io::Result<Option<u32>> {
    for path in TABLES {
        let table = match File::open(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied) => continue,
            table => table?,
        };
        for line in BufReader::new(table).lines() {
            if let Some(user) = owner_in(&line?, ends) {
                return Ok(Some(user));
            }
        }
    }
    Ok(None)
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
        assert_eq!(look_up(ends).unwrap(), Some(std::fs::metadata("/proc/self").unwrap().uid()));

        drop(client);
        assert_eq!(look_up(ends).unwrap(), None);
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
