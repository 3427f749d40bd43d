//! A network namespace for each node, joined by a bridge in a further namespace, in which the clients run. No link or
//! route leads to the machine's own network.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result};
use milena_testkit::server::Options;

use super::Layout;
use crate::system::{self, Unavailable};

/// The host of the clients and of the test itself. The other hosts are numbered by their node ids.
pub(super) const CLIENTS: i32 = 254;
/// No host has this number, so every interface discards the frames that are addressed to it.
const UNUSED: i32 = 0;

/// The namespaces. Dropping it removes them.
pub(crate) struct Network {
    hosts: Vec<i32>,
}

impl Network {
    pub(crate) fn create(layout: &Layout<'_>) -> Result<Self> {
        system::need("iproute2")?;
        let mut network = Self { hosts: Vec::new() };
        for host in std::iter::once(CLIENTS).chain(layout.nodes().map(|(id, _)| id)) {
            let name = namespace(host);
            system::run(Command::new("ip").args(["netns", "add", &name])).context(Unavailable("root".to_owned()))?;
            network.hosts.push(host);
            if host == CLIENTS {
                ip(CLIENTS, "link add name eth0 type bridge")?;
            } else {
                ip(CLIENTS, &format!("link add name node{host} type veth peer name eth0 netns {name}"))?;
                ip(CLIENTS, &format!("link set dev node{host} master eth0 up"))?;
            }
            ip(host, &format!("address add {}/24 dev eth0", address(host)))?;
            ip(host, &format!("link set dev eth0 address {} up", mac_address(host)))?;
            ip(host, "link set dev lo up")?;
        }
        Ok(network)
    }

    /// Makes a node run in its namespace.
    pub(super) fn place(&self, id: i32, options: Options) -> Options {
        assert!(self.hosts.contains(&id), "node {id} has no namespace");
        options.host(address(id)).under(&["ip", "netns", "exec", &namespace(id)])
    }

    /// Runs `work` on a thread in the clients' namespace. Its threads and child processes inherit the namespace.
    pub(super) fn enter<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let joined = std::thread::scope(|scope| scope.spawn(|| move_thread(CLIENTS).and_then(|()| work())).join());
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Silently drops the packets from one host to another.
    pub(super) fn cut(&self, from: i32, to: i32) -> Result<()> {
        ip(from, &format!("neighbour replace {} lladdr {} dev eth0 nud permanent", address(to), mac_address(UNUSED)))
    }

    /// Undoes all cuts.
    pub(super) fn heal(&self) -> Result<()> {
        self.hosts.iter().try_for_each(|host| ip(*host, "neighbour flush dev eth0 nud permanent"))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in &self.hosts {
            if let Err(error) = system::run(Command::new("ip").args(["netns", "delete", &namespace(*host)])) {
                eprintln!("{error:#}");
            }
        }
    }
}

fn namespace(host: i32) -> String {
    format!("milena-{}-{host}", std::process::id())
}

fn address(host: i32) -> Ipv4Addr {
    Ipv4Addr::new(10, 92, 0, host as u8)
}

fn mac_address(host: i32) -> String {
    format!("02:00:00:00:92:{host:02x}")
}

fn ip(host: i32, arguments: &str) -> Result<()> {
    system::run(Command::new("ip").args(["-n", &namespace(host)]).args(arguments.split(' ')))
}

#[cfg(target_os = "linux")]
fn move_thread(host: i32) -> Result<()> {
    use rustix::fd::AsFd;
    use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
    let file = std::fs::File::open(format!("/var/run/netns/{}", namespace(host)))?;
    Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?)
}

#[cfg(not(target_os = "linux"))]
fn move_thread(_: i32) -> Result<()> {
    anyhow::bail!("network namespaces need Linux")
}
