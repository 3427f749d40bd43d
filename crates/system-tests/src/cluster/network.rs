//! A network namespace for each node, joined by a bridge in a further namespace, in which the clients run. No link or
//! route leads to the machine's own network.

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};
use milena_testkit::server::Options;

use super::Layout;
use crate::system;

/// The host of the clients and of the test itself. The other hosts are numbered by their node ids.
pub(super) const CLIENTS: i32 = 254;
/// No host has this number, so every interface discards the frames that are addressed to it.
const UNUSED: i32 = 0;

/// The namespaces. Dropping it removes them.
pub(crate) struct Network {
    /// Several clusters of a process may run at a time.
    number: usize,
    hosts: Vec<i32>,
}

impl Network {
    pub(crate) fn create(layout: &Layout<'_>) -> Result<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let mut network = Self { number: COUNT.fetch_add(1, Ordering::Relaxed), hosts: Vec::new() };
        for host in std::iter::once(CLIENTS).chain(layout.nodes().map(|(id, _)| id)) {
            let name = network.namespace(host);
            system::run(Command::new("ip").args(["netns", "add", &name]))
                .context("network namespaces need root and iproute2")?;
            network.hosts.push(host);
            if host == CLIENTS {
                network.ip(CLIENTS, "link add name eth0 type bridge")?;
            } else {
                network.ip(CLIENTS, &format!("link add name node{host} type veth peer name eth0 netns {name}"))?;
                network.ip(CLIENTS, &format!("link set dev node{host} master eth0 up"))?;
            }
            network.ip(host, &format!("address add {}/24 dev eth0", address(host)))?;
            network.ip(host, &format!("link set dev eth0 address {} up", mac_address(host)))?;
            network.ip(host, "link set dev lo up")?;
        }
        Ok(network)
    }

    /// Makes a node run in its namespace.
    pub(super) fn place(&self, id: i32, options: Options) -> Options {
        assert!(self.hosts.contains(&id), "node {id} has no namespace");
        options.host(address(id)).under(&["ip", "netns", "exec", &self.namespace(id)])
    }

    /// Runs `work` on a thread in the clients' namespace. Its threads and child processes inherit the namespace.
    pub(super) fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let joined = std::thread::scope(|scope| {
            scope.spawn(|| move_thread(&self.namespace(CLIENTS)).and_then(|()| work())).join()
        });
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Silently drops the packets from one host to another.
    pub(super) fn cut(&self, from: i32, to: i32) -> Result<()> {
        self.ip(
            from,
            &format!("neighbour replace {} lladdr {} dev eth0 nud permanent", address(to), mac_address(UNUSED)),
        )
    }

    /// Undoes all cuts.
    pub(super) fn heal(&self) -> Result<()> {
        self.hosts.iter().try_for_each(|host| self.ip(*host, "neighbour flush dev eth0 nud permanent"))
    }

    fn namespace(&self, host: i32) -> String {
        format!("milena-{}-{}-{host}", std::process::id(), self.number)
    }

    fn ip(&self, host: i32, arguments: &str) -> Result<()> {
        system::run(Command::new("ip").args(["-n", &self.namespace(host)]).args(arguments.split(' ')))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in &self.hosts {
            if let Err(error) = system::run(Command::new("ip").args(["netns", "delete", &self.namespace(*host)])) {
                eprintln!("{error:#}");
            }
        }
    }
}

fn address(host: i32) -> Ipv4Addr {
    Ipv4Addr::new(10, 92, 0, host as u8)
}

fn mac_address(host: i32) -> String {
    format!("02:00:00:00:92:{host:02x}")
}

#[cfg(target_os = "linux")]
fn move_thread(namespace: &str) -> Result<()> {
    use rustix::fd::AsFd;
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    let file = std::fs::File::open(format!("/var/run/netns/{namespace}"))?;
    Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn move_thread(_: &str) -> Result<()> {
    anyhow::bail!("network namespaces need Linux")
}
