//! Storms of TLS handshakes and logins, in simulated time.

mod network;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use milena_io::{SimClock, SimDisk};
use milena_net::{BoundServer, Frames, ListenerConfig, NetConfig, Peer, Replies, Server, Service};
use milena_runtime::{Env, SimulatedPools};
use rustls::{ClientConfig, ClientConnection};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::oneshot;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep};

use self::network::MemoryNetwork;
use crate::common::{framed, tls};

/// The ports of the listeners.
const CLIENTS: u16 = 1;
const BROKERS: u16 = 2;
const PLAINTEXT: u16 = 3;

/// The first frame of a connection is its login, and gets an empty reply.
#[derive(Default)]
struct LoginService {
    connected: AtomicUsize,
}

#[derive(Default)]
struct Login {
    step: Option<oneshot::Receiver<()>>,
    is_done: bool,
}

impl Service for LoginService {
    type Session = (Peer, Login);

    fn connect(&self, peer: &Peer, _user: Option<String>) -> Self::Session {
        self.connected.fetch_add(1, Ordering::Relaxed);
        (peer.clone(), Login::default())
    }

    fn unauthenticated_frame_limit(&self, (_, login): &Self::Session) -> Option<usize> {
        (!login.is_done).then_some(1 << 20)
    }

    fn serve(&self, (peer, login): &mut Self::Session, frames: &mut Frames<'_>, replies: &mut Replies<'_>) {
        let Some(step) = &mut login.step else {
            login.step = Some(replies.hold_for_login(peer.remote.ip(), true, || ()));
            return;
        };

        login.is_done = step.try_recv().is_ok();
        frames.take();
        replies.ready(|_| {});
    }

    fn disconnect(&self, _: Self::Session) {}
}

/// A server with one reactor, and the means to connect to it.
struct World {
    server: Server,
    service: Arc<LoginService>,
    network: Arc<MemoryNetwork>,
    client_config: Arc<ClientConfig>,
    pools: SimulatedPools,
}

fn simulate(config: NetConfig, test: impl AsyncFnOnce(Rc<World>)) {
    milena_testkit::wait::arm_watchdog();

    let listeners = [("CLIENTS", CLIENTS), ("BROKERS", BROKERS), ("PLAINTEXT", PLAINTEXT)];
    let listeners = listeners.map(|(name, port)| ListenerConfig { name: name.into(), host: String::new(), port });
    let config = NetConfig { listeners: listeners.into(), reactors: Some(1), ..config };
    let network = Arc::new(MemoryNetwork::default());
    let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)), 0);
    let env =
        env.with_network(Arc::<MemoryNetwork>::clone(&network)).with_security(tls::security(&["CLIENTS", "BROKERS"]));

    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        let service = Arc::<LoginService>::default();
        let server = BoundServer::bind(config, &env).unwrap().start(Arc::clone(&service)).unwrap();
        let pools = env.simulated_pools().unwrap().clone();
        test(Rc::new(World { server, service, network, client_config: tls::client_config("TLSv1.3"), pools })).await;
    });
}

/// The client's side of a handshake.
struct Handshake {
    tls: ClientConnection,
    socket: DuplexStream,
}

impl Handshake {
    async fn send(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        while self.tls.wants_write() {
            self.tls.write_tls(&mut bytes)?;
        }
        self.socket.write_all(&bytes).await
    }

    async fn finish(mut self) -> io::Result<DuplexStream> {
        let mut buffer = vec![0; 4096];
        while self.tls.is_handshaking() {
            let count @ 1.. = self.socket.read(&mut buffer).await? else {
                return Err(io::ErrorKind::UnexpectedEof.into());
            };
            self.tls.read_tls(&mut &buffer[..count])?;
            self.tls.process_new_packets().unwrap();
            self.send().await?;
        }
        Ok(self.socket)
    }
}

impl World {
    fn connect(&self, port: u16, host: u8) -> Handshake {
        let tls = ClientConnection::new(Arc::clone(&self.client_config), "localhost".try_into().unwrap()).unwrap();
        Handshake { tls, socket: self.network.connect(port, host) }
    }

    /// Connects, and sends a ClientHello.
    async fn hello(&self, port: u16, host: u8) -> Handshake {
        let mut handshake = self.connect(port, host);
        handshake.send().await.unwrap();
        handshake
    }

    /// Begins `count` handshakes from one address at the same time.
    async fn storm(&self, count: usize) -> JoinSet<io::Result<DuplexStream>> {
        let mut clients = JoinSet::new();
        for _ in 0..count {
            clients.spawn_local(self.hello(CLIENTS, 1).await.finish());
        }
        clients
    }

    /// Begins `count` logins of `bytes` bytes from one address at the same time.
    fn login_storm(&self, count: usize, bytes: usize) -> JoinSet<io::Result<u32>> {
        let mut clients = JoinSet::new();
        for _ in 0..count {
            clients.spawn_local(login(self.network.connect(PLAINTEXT, 1), bytes));
        }
        clients
    }

    fn connected(&self) -> usize {
        self.service.connected.load(Ordering::Relaxed)
    }
}

async fn login(mut socket: DuplexStream, bytes: usize) -> io::Result<u32> {
    socket.write_all(&framed(&vec![0; bytes])).await?;
    socket.read_u32().await
}

fn failures<T>(results: &[io::Result<T>]) -> usize {
    results.iter().filter(|result| result.is_err()).count()
}

#[test]
fn beyond_the_limit_of_handshakes_clients_wait_in_the_backlog_and_none_is_closed() {
    simulate(NetConfig { max_handshakes: 20, ..NetConfig::default() }, async |world| {
        let mut clients = world.storm(20).await;
        while world.server.connections() < 20 {
            tokio::task::yield_now().await;
        }
        for _ in 0..200 {
            clients.spawn_local(world.hello(CLIENTS, 1).await.finish());
            tokio::task::yield_now().await;
        }
        assert!(world.network.backlog(CLIENTS) > 150, "{}", world.network.backlog(CLIENTS));

        let results = clients.join_all().await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!((failures(&results), world.connected()), (0, 220));
    });
}

#[test]
fn a_handshake_does_not_time_out_while_it_waits_for_a_thread() {
    let authentication_timeout = Duration::from_millis(5);
    simulate(NetConfig { authentication_timeout, ..NetConfig::default() }, async |world| {
        let started = Instant::now();
        let results = world.storm(200).await.join_all().await;
        assert_eq!(failures(&results), 0);
        assert!(started.elapsed() > 2 * authentication_timeout);
    });
}

#[test]
fn other_listeners_and_other_addresses_do_not_wait_for_a_storm() {
    simulate(NetConfig::default(), async |world| {
        let mut clients = world.storm(150).await;
        let [own_listener, own_address] = [world.hello(BROKERS, 1).await, world.hello(CLIENTS, 2).await];
        let plaintext = world.network.connect(PLAINTEXT, 1);
        for _ in 0..150 {
            clients.spawn_local(world.hello(CLIENTS, 1).await.finish());
        }

        let _brokers = tokio::try_join!(own_listener.finish(), own_address.finish(), login(plaintext, 1)).unwrap();
        assert!(world.connected() < 100, "{}", world.connected());
        assert_eq!(failures(&clients.join_all().await), 0);
    });
}

#[test]
fn a_listener_for_brokers_needs_no_thread_of_the_clients() {
    simulate(NetConfig { inter_broker_listener: Some("BROKERS".into()), ..NetConfig::default() }, async |world| {
        world.pools.set_suspended("handshake", true);
        let handshake = world.hello(BROKERS, 1).await.finish();
        assert!(tokio::time::timeout(Duration::from_secs(1), handshake).await.unwrap().is_ok());
    });
}

#[test]
fn a_peer_that_leaves_while_it_waits_gets_no_signature() {
    simulate(NetConfig::default(), async |world| {
        let mut sockets = Vec::new();
        for _ in 0..100 {
            let mut socket = world.hello(CLIENTS, 1).await.socket;
            socket.shutdown().await.unwrap();
            sockets.push(socket);
        }

        let mut signatures = 0;
        for mut socket in sockets {
            signatures += socket.read(&mut [0]).await.unwrap();
        }
        assert_eq!(signatures, 16, "those that found a thread free");
    });
}

#[test]
fn silent_peers_that_keep_arriving_lock_no_client_out() {
    simulate(NetConfig { max_handshakes: 64, ..NetConfig::default() }, async |world| {
        let mut silent = Vec::new();
        for second in 0..60 {
            // Some send nothing, some the start of a record, and some a whole ClientHello.
            for index in 0..8 {
                let mut socket = world.network.connect(CLIENTS, 1);
                socket.write_all(&[0x16, 3, 1][..index % 4]).await.unwrap();
                silent.push(socket);
            }
            silent.push(world.hello(CLIENTS, 1).await.socket);

            let started = Instant::now();
            world.hello(CLIENTS, 1).await.finish().await.unwrap();
            assert!(started.elapsed() < Duration::from_secs(1), "in second {second}");
            sleep(Duration::from_secs(1)).await;
        }
    });
}

#[test]
fn more_silent_peers_than_the_limit_neither_stop_the_listener_nor_close_the_slow_peer_of_another_address() {
    for sends_hello in [false, true] {
        simulate(NetConfig { max_handshakes: 20, ..NetConfig::default() }, async |world| {
            let mut slow = world.connect(CLIENTS, 2);
            let mut silent = Vec::new();
            for _ in 0..100 {
                silent.push(if sends_hello { world.hello(CLIENTS, 1).await } else { world.connect(CLIENTS, 1) });
                sleep(Duration::from_millis(10)).await;
            }
            assert_eq!(world.network.backlog(CLIENTS), 0);
            assert!(world.server.connections() <= 20, "{}", world.server.connections());

            slow.send().await.unwrap();
            let _sockets = tokio::try_join!(slow.finish(), world.hello(CLIENTS, 1).await.finish()).unwrap();
            sleep(Duration::from_secs(1)).await;
            assert_eq!(world.connected(), 2);
        });
    }
}

#[test]
fn below_the_limit_no_slow_peer_is_closed() {
    simulate(NetConfig { max_handshakes: 20, ..NetConfig::default() }, async |world| {
        let slow = Vec::from_iter((0..19).map(|_| world.connect(CLIENTS, 1)));
        sleep(Duration::from_secs(20)).await;
        for mut handshake in slow {
            handshake.send().await.unwrap();
            handshake.finish().await.unwrap();
        }
    });
}

#[test]
fn a_few_slow_peers_have_the_whole_timeout_for_each_flight() {
    simulate(NetConfig::default(), async |world| {
        let mut slow = world.connect(CLIENTS, 1);
        sleep(Duration::from_secs(29)).await;
        slow.send().await.unwrap();
        sleep(Duration::from_secs(29)).await;
        let _socket = slow.finish().await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(world.connected(), 1);
    });
}

#[test]
fn a_peer_that_trickles_bytes_times_out() {
    simulate(NetConfig::default(), async |world| {
        let mut socket = world.network.connect(CLIENTS, 1);
        socket.write_all(&[0x16, 3, 1, 0x10, 0]).await.unwrap();
        let mut seconds = 0;
        while seconds < 100 && socket.write_all(&[0]).await.is_ok() {
            sleep(Duration::from_secs(1)).await;
            seconds += 1;
        }
        assert_eq!(seconds, 31);
    });
}

#[test]
fn a_login_does_not_time_out_while_it_waits_for_a_thread() {
    let timeout = Duration::from_millis(40);
    simulate(
        NetConfig { authentication_timeout: timeout, max_idle: Some(timeout), ..NetConfig::default() },
        async |world| {
            let started = Instant::now();
            assert_eq!(failures(&world.login_storm(1000, 1).join_all().await), 0);
            assert!(started.elapsed() > 2 * timeout);
        },
    );
}

#[test]
fn logins_that_wait_for_a_thread_are_closed_for_their_memory_only_if_they_are_oversized() {
    simulate(NetConfig::default(), async |world| {
        assert_eq!(failures(&world.login_storm(500, 8000).join_all().await), 0);
        assert_ne!(failures(&world.login_storm(50, 100_000).join_all().await), 0);
    });
}

#[test]
fn logins_that_wait_have_a_part_of_the_memory_and_the_largest_are_closed() {
    simulate(NetConfig { max_receive_memory_bytes: 64 << 20, ..NetConfig::default() }, async |world| {
        let large = world.login_storm(1000, 8000);
        let small = world.login_storm(100, 100);

        let served = 1000 - failures(&large.join_all().await);
        assert!((500..600).contains(&served), "{served} are not about 4 MiB");
        assert_eq!(failures(&small.join_all().await), 0);
    });
}

#[test]
fn a_peer_that_leaves_while_its_login_waits_is_not_evaluated() {
    simulate(NetConfig::default(), async |world| {
        let mut sockets = Vec::new();
        for _ in 0..100 {
            let mut socket = world.network.connect(PLAINTEXT, 1);
            socket.write_all(&framed(&[0])).await.unwrap();
            socket.shutdown().await.unwrap();
            sockets.push(socket);
        }

        let mut replies = 0;
        for mut socket in sockets {
            replies += socket.read(&mut [0]).await.unwrap();
        }
        assert_eq!(replies, 16, "those that found a thread free");
    });
}

#[test]
fn a_frame_that_arrives_while_a_login_waits_is_served_after_it() {
    simulate(NetConfig::default(), async |world| {
        let _storm = world.login_storm(500, 1);
        let mut socket = world.network.connect(PLAINTEXT, 1);
        let _later = world.login_storm(500, 1);
        for _ in 0..2 {
            socket.write_all(&framed(&[0])).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(socket.read_u64().await.unwrap(), 0, "two empty replies");
    });
}

#[test]
fn a_login_from_another_address_does_not_wait_for_a_storm() {
    simulate(NetConfig::default(), async |world| {
        let mut earlier = world.login_storm(500, 1);
        let broker = login(world.network.connect(PLAINTEXT, 2), 1);
        let mut later = world.login_storm(500, 1);

        broker.await.unwrap();
        let done = std::iter::from_fn(|| earlier.try_join_next().or_else(|| later.try_join_next())).count();
        assert!(done < 100, "{done}");
    });
}
