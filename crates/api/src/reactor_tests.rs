//! A listener on real sockets: the work that its reactor hands off, and the warning when it stalls.
#![allow(clippy::disallowed_methods, reason = "the clients use real sockets and time")]

use std::fmt::{Debug, Write as _};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use milena_net::{BoundServer, ListenerConfig, NetConfig, Outgoing, Server};
use milena_protocol::ApiKey;
use milena_runtime::Env;
use milena_security::{ListenerSpec, NodeSecurity, Properties, Protocol};
use tracing::field::Field;
use tracing::{Event, Level, Metadata, Subscriber, span};

use crate::{Api, Cost, Dispatch, Handler, ListenerKind, Policies, Pools};

static WARNINGS: Mutex<String> = Mutex::new(String::new());

/// Collects the warnings of all threads.
struct Warnings;

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::WARN
    }

    fn event(&self, event: &Event<'_>) {
        let mut log = WARNINGS.lock().unwrap();
        event.record(&mut |field: &Field, value: &dyn Debug| write!(log, "{field}={value:?} ").unwrap());
        log.push('\n');
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Starts a SASL listener. Its ListGroups resumes in a later turn, and then blocks for the milliseconds in its body.
fn start() -> (Env, Server) {
    milena_testkit::wait::arm_watchdog();

    let module = |name| format!("org.apache.kafka.common.security.{name} required user_alice=\"secret\";");
    let properties = Properties::from_iter([
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256".into()),
        ("listener.name.sasl.plain.sasl.jaas.config", module("plain.PlainLoginModule")),
        ("listener.name.sasl.scram-sha-256.sasl.jaas.config", module("scram.ScramLoginModule")),
    ]);
    let protocol = Protocol { tls: false, sasl: true };
    let spec = ListenerSpec { name: "SASL".into(), protocol, accepts: true, target: None };
    let env = Env::real().with_security(NodeSecurity::new(vec![spec], &properties));

    let blocks = Handler::Later(|request, ()| {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            std::thread::sleep(Duration::from_millis(u64::from_be_bytes(request.call().body.try_into().unwrap())));
            Ok(Outgoing::new())
        })
    });
    let routes = vec![Api::per_resource(ApiKey::LIST_GROUPS, 0..=0, ListenerKind::Broker, Cost::Size, blocks).route()];
    let policies =
        Policies::new(&Env::real(), &milena_config::BrokerConfig::load(&milena_config::Settings::new()).unwrap(), None);
    let pools = Pools::new(&env);
    let dispatch = Dispatch::new(ListenerKind::Broker, routes, &(), policies, false, pools, env.fatal().clone());

    let listeners = vec![ListenerConfig { name: "SASL".into(), host: "127.0.0.1".into(), port: 0 }];
    let bound = BoundServer::bind(NetConfig { listeners, reactors: Some(1), ..NetConfig::default() }, &env).unwrap();
    let server = dispatch.listen(bound).unwrap();
    (env, server)
}

fn string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn bytes(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Sends a frame, and waits for the response.
fn exchange(socket: &mut TcpStream, frame: &[u8]) {
    socket.write_all(&bytes(frame)).unwrap();
    let mut prefix = [0; 4];
    socket.read_exact(&mut prefix).unwrap();
    socket.read_exact(&mut vec![0; u32::from_be_bytes(prefix) as usize]).unwrap();
}

fn call(socket: &mut TcpStream, key: ApiKey, version: u8, body: &[u8]) {
    exchange(socket, &[&key.0.to_be_bytes()[..], &[0, version, 0, 0, 0, 1], &string("a\" b=\nc"), body].concat());
}

#[test]
fn a_login_is_evaluated_on_a_login_thread() {
    let (env, server) = start();
    let (threads, looked_up_on) = mpsc::channel();
    env.security().set_credentials(Box::new(move |_, _| {
        threads.send(std::thread::current().name().unwrap().to_owned()).unwrap();
        None
    }));

    let mut socket = TcpStream::connect(server.local_addrs()[0].1).unwrap();
    call(&mut socket, ApiKey::SASL_HANDSHAKE, 1, &string("SCRAM-SHA-256"));
    call(&mut socket, ApiKey::SASL_AUTHENTICATE, 0, &bytes(b"n,,n=bob,r=nonce"));
    assert_eq!(looked_up_on.recv().unwrap(), "login");
}

#[test]
fn a_stall_in_a_deferred_handler_is_logged_with_its_api_and_client() {
    tracing::subscriber::set_global_default(Warnings).unwrap();
    let (_env, server) = start();
    let mut socket = TcpStream::connect(server.local_addrs()[0].1).unwrap();
    call(&mut socket, ApiKey::SASL_HANDSHAKE, 0, &string("PLAIN"));
    exchange(&mut socket, b"\0alice\0secret");

    // A busy machine may have caused a stall before, and only one of twice its length is then logged.
    let peer = socket.local_addr().unwrap();
    let names = format!(r#"apis=ListGroups peer={peer} listener=SASL client_id="a\" b=\nc" principal="User:alice""#);
    let is_logged = [150_u64, 600, 2400, 9600].into_iter().any(|millis| {
        // The second response shows that the turn of the first has ended.
        call(&mut socket, ApiKey::LIST_GROUPS, 0, &millis.to_be_bytes());
        call(&mut socket, ApiKey::LIST_GROUPS, 0, &0_u64.to_be_bytes());
        WARNINGS.lock().unwrap().contains(&names)
    });
    assert!(is_logged, "{}", WARNINGS.lock().unwrap());
}
