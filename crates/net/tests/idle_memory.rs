//! The heap of an idle TLS connection. This is the only test of its process, because it counts all allocations.

mod common;

use std::alloc::System;
use std::io::Write;

use common::{TestService, config, framed, receive, tls};
use milena_net::NetConfig;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

#[test]
fn an_idle_tls_connection_takes_less_than_16_kib() {
    const CONNECTIONS: usize = 100;
    let running = tls::start(NetConfig { reactors: Some(1), ..config() }, TestService::default());
    let open = || {
        let mut client = tls::connect(&running, "TLSv1.3");
        client.write_all(&framed(&[1; 40_000])).unwrap();
        assert_eq!(receive(&mut client).len(), 40_000);
        running.service.forget_events();
        client.sock
    };
    // The first connection allocates the reactor's buffers.
    let (_first, region) = (open(), Region::new(ALLOCATOR));
    let _sockets: Vec<_> = (0..CONNECTIONS).map(|_| open()).collect();
    let change = region.change();
    let bytes = change.bytes_allocated.saturating_sub(change.bytes_deallocated) / CONNECTIONS;
    println!("{bytes} bytes for each connection");
    assert!(bytes < 16 << 10 && running.server.connections() > CONNECTIONS, "{bytes}");
}
