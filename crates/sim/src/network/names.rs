//! Host names and addresses. The faults of DNS affect only nodes, so that clients can watch.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::time::sleep;

use super::{HostId, Network, SharedNetwork};

/// As in glibc, a query without a response is repeated once, after 5 s.
const ATTEMPTS: usize = 2;
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A fault of the nodes' name lookups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DnsFault {
    /// Queries get no response.
    Silent,
    /// Each lookup fails at once.
    Failing,
    /// Each lookup takes this many ms.
    Slow(u64),
}

impl Network {
    pub(crate) fn set_stale_name(&mut self, name: &str, host: &str) {
        self.stale_names.insert(name.to_owned(), self.id(host));
    }

    pub(crate) fn disturb_dns(&mut self, fault: DnsFault) {
        self.dns_fault = Some(fault);
    }

    pub(crate) fn move_host(&mut self, name: &str, heir: Option<&str>) {
        let host = self.id(name);
        self.moves += 1;
        let former = std::mem::replace(&mut self.hosts[host].address, format!("address-{}", self.moves));
        if let Some(heir) = heir.map(|heir| self.id(heir)) {
            self.hosts[heir].address = former;
        }
    }

    pub(super) fn host_at(&self, address: &str) -> Option<HostId> {
        self.hosts.iter().position(|host| host.address == address)
    }
}

/// The address of `name`, as the host `from` sees it.
pub(super) async fn look_up(network: &SharedNetwork, from: HostId, name: &str) -> io::Result<String> {
    let is_node = network.lock().hosts[from].disk.is_some();
    for _ in 0..ATTEMPTS {
        let fault = network.lock().dns_fault.filter(|_| is_node);
        match fault {
            Some(DnsFault::Silent) => {
                sleep(QUERY_TIMEOUT).await;
                continue;
            }
            Some(DnsFault::Failing) => break,
            Some(DnsFault::Slow(ms)) => sleep(Duration::from_millis(ms)).await,
            None => {}
        }

        let network = network.lock();
        let host = network.stale_names.get(name).copied().filter(|_| is_node).or_else(|| network.find(name));
        return Ok(network.hosts[host.ok_or(ErrorKind::HostUnreachable)?].address.clone());
    }
    Err(io::Error::other("temporary failure in name resolution"))
}
