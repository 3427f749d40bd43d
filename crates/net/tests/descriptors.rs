//! Running out of file descriptors. This test has its own process, because it lowers the limit.

mod common;

use std::fs::File;
use std::os::fd::AsRawFd;

use common::{Client, Running, config};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn without_descriptors_open_connections_are_served_and_new_ones_wait() {
    let running = Running::start(config());
    let mut first = running.connect();
    first.echo(b"r0");
    // This client connects before the descriptors run out.
    let mut second = Client::connect(running.address());
    second.echo(b"r0");
    // `accept` holds a descriptor even if it finds no connection. This response comes after its last call.
    first.echo(b"r0");
    let old = getrlimit(Resource::Nofile);
    let lowest_free = File::open("/dev/null").unwrap().as_raw_fd() as u64;
    // The client's socket takes the last descriptor.
    setrlimit(Resource::Nofile, Rlimit { current: Some(lowest_free + 1), ..old }).unwrap();
    let mut third = Client::connect(running.address());
    third.send(&[b"r1"]);
    for _ in 0..10 {
        first.echo(b"r2");
    }
    assert_eq!(running.server.connections(), 2);
    setrlimit(Resource::Nofile, old).unwrap();
    assert_eq!(third.receive(), b"r1");
}
