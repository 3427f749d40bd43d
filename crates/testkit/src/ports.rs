//! Free TCP ports for servers under test. They lie below the ephemeral range, so that no outgoing connection can occupy
//! one and a probe of a server that is not up yet cannot connect to itself.
//!
//! A process claims a block of ports by binding its first one for UDP. Concurrent suites therefore do not take the port
//! of a server that is starting or stopped.

use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{LazyLock, Mutex, PoisonError};

use socket2::{Domain, Socket, Type};

const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;
const BLOCK: u16 = 100;
/// A long run releases its oldest blocks.
const MAX_CLAIMS: usize = 20;

/// Returns a loopback port that is free now and that no running test process has recently been given.
///
/// # Panics
/// When every port of the range is taken.
#[must_use]
pub fn free() -> u16 {
    static PORTS: LazyLock<Mutex<Ports>> = LazyLock::new(Mutex::default);
    let port = PORTS.lock().unwrap_or_else(PoisonError::into_inner).take();
    port.unwrap_or_else(|| panic!("no free port between {FIRST} and {}", FIRST + COUNT))
}

struct Ports {
    /// Relative to [`FIRST`].
    next: u16,
    claims: VecDeque<UdpSocket>,
}

impl Default for Ports {
    fn default() -> Self {
        Self { next: (std::process::id() % u32::from(COUNT / BLOCK)) as u16 * BLOCK, claims: VecDeque::new() }
    }
}

impl Ports {
    fn take(&mut self) -> Option<u16> {
        (0..COUNT).find_map(|_| {
            let (port, is_first) = (FIRST + self.next, self.next.is_multiple_of(BLOCK));
            let address = SocketAddr::from(([127, 0, 0, 1], port));
            let step = if is_first && !self.claim(address) { BLOCK } else { 1 };
            self.next = (self.next + step) % COUNT;
            (!is_first && can_bind(address)).then_some(port)
        })
    }

    fn claim(&mut self, address: SocketAddr) -> bool {
        self.claims.truncate(MAX_CLAIMS - 1);
        UdpSocket::bind(address).map(|claim| self.claims.push_front(claim)).is_ok()
    }
}

/// The probe does not listen, because a child that another thread spawns keeps a copy of it until `exec`.
fn can_bind(address: SocketAddr) -> bool {
    let bind = |probe: Socket| probe.set_reuse_address(true).and_then(|()| probe.bind(&address.into()));
    Socket::new(Domain::IPV4, Type::STREAM, None).and_then(bind).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn processes_that_start_at_the_same_block_get_different_ports() {
        let mut both = [Ports::default(), Ports::default()];
        let ports: BTreeSet<_> = (0..300).map(|turn| both[turn % 2].take().unwrap()).collect();
        assert_eq!(ports.len(), 300);
    }

    #[test]
    fn the_probe_detects_a_listener() {
        let listener = TcpListener::bind(("127.0.0.1", free())).unwrap();
        assert!(!can_bind(listener.local_addr().unwrap()));
    }
}
