//! A service controlled by its frames, and a blocking client. A frame's first byte is the command and its second the
//! argument. Replies echo the frame unless the command specifies otherwise.
#![allow(dead_code, unreachable_pub, reason = "each test file uses its part")]
#![allow(clippy::disallowed_methods, reason = "the clients use real time")]

pub mod tls;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use milena_net::{
    BoundServer, FileRange, Frames, ListenerConfig, NetConfig, NetError, Outgoing, Peer, Pipelining, Replies, Reply,
    Server, Service,
};
use milena_runtime::Env;
use tokio::sync::Semaphore;

/// Timeout for expected events. Only a failing test reaches it.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// An event recorded by the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Connected,
    /// A call of `serve` began.
    Called,
    Served(Vec<u8>),
    /// A request has released its memory claim.
    Released,
    /// A connection has moved to this reactor.
    Moved(usize),
    Disconnected,
}

/// The test service and its controls.
#[derive(Default)]
pub struct TestService {
    events: Arc<Mutex<Vec<Event>>>,
    changed: Condvar,
    gates: Mutex<HashMap<u8, Arc<Semaphore>>>,
    peers: Mutex<Vec<Peer>>,
    pub file: Option<Arc<File>>,
    /// With a limit, no peer ever authenticates.
    pub unauthenticated_frame_limit: Option<usize>,
}

impl TestService {
    /// A service that replies to `f` frames from `file`.
    pub fn with_file(file: File) -> Self {
        Self { file: Some(Arc::new(file)), ..Self::default() }
    }

    fn record(&self, event: Event) {
        self.events.lock().unwrap().push(event);
        self.changed.notify_all();
    }

    pub fn events(&self) -> Vec<Event> {
        self.events.lock().unwrap().clone()
    }

    pub fn forget_events(&self) {
        self.events.lock().unwrap().clear();
    }

    /// The peers that have connected, in order.
    pub fn peers(&self) -> Vec<Peer> {
        self.peers.lock().unwrap().clone()
    }

    /// Frames served so far, calls not counted.
    pub fn served(&self) -> usize {
        self.events.lock().unwrap().iter().filter(|event| matches!(event, Event::Served(_))).count()
    }

    /// Waits until `event` has happened `count` times.
    pub fn wait_for(&self, event: &Event, count: usize) {
        let happened = |events: &[Event]| events.iter().filter(|other| *other == event).count() >= count;
        let events = self.events.lock().unwrap();
        let (events, _) = self.changed.wait_timeout_while(events, TIMEOUT, |events| !happened(events)).unwrap();
        let count_now = events.iter().filter(|other| *other == event).count();
        assert!(count_now >= count, "{event:?} has happened {count_now} times: {events:?}");
    }

    fn gate(&self, number: u8) -> Arc<Semaphore> {
        let mut gates = self.gates.lock().unwrap();
        Arc::clone(gates.entry(number).or_insert_with(|| Arc::new(Semaphore::new(0))))
    }

    /// Releases one reply that waits at a gate, or the next one to arrive.
    pub fn open(&self, number: u8) {
        self.gate(number).add_permits(1);
    }

    fn later(&self, frame: &[u8], replies: &mut Replies<'_>) {
        let (gate, frame) = (self.gate(frame[1]), frame.to_vec());
        let pipelining =
            if frame[0] == b'h' || frame.ends_with(b" holds") { Pipelining::Hold } else { Pipelining::Continue };
        let reply = async move {
            gate.acquire().await.unwrap().forget();
            match frame[0] {
                b'w' => Reply::write(move |out| {
                    out.bytes.extend_from_slice(&frame);
                    if frame.ends_with(b" fails") { Err("on purpose".into()) } else { Ok(()) }
                }),
                b'k' => Reply::close("on purpose, deferred"),
                b'N' => Reply::none(),
                b'y' => panic!("on purpose, deferred"),
                _ => {
                    let mut out = Outgoing::new();
                    out.bytes.extend_from_slice(&frame);
                    Reply::frame(out)
                }
            }
        };
        replies.later(reply, pipelining);
    }

    /// Keeps the whole reactor waiting at a gate.
    fn block(&self, frame: &[u8], replies: &mut Replies<'_>) {
        let (gate, begun) = (self.gate(frame[1]), Instant::now());
        while gate.forget_permits(1) == 0 && begun.elapsed() < 2 * TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
        replies.ready(|out| out.bytes.extend_from_slice(frame));
    }

    /// Defers the reply, and claims the frame's bytes until then.
    fn keep(&self, frame: &[u8], replies: &mut Replies<'_>) {
        let (events, gate) = (Arc::clone(&self.events), self.gate(frame[1]));
        let claim = replies.claim(frame.len());
        let reply = async move {
            gate.acquire().await.unwrap().forget();
            events.lock().unwrap().push(Event::Released);
            drop(claim);
            let mut out = Outgoing::new();
            out.bytes.extend_from_slice(b"released");
            Reply::frame(out)
        };
        replies.later(reply, Pipelining::Hold);
    }

    fn file(&self, out: &mut Outgoing, cold: bool) {
        let file = self.file.as_ref().expect("the test has a file");
        out.bytes.extend_from_slice(b"<>");
        let at = out.bytes.len() - 1;
        let range = |position, len| FileRange { file: file.clone(), position, len, cold, owner: None };
        out.file_at(at, range(10, 100_000));
        out.file(range(0, 5));
    }

    fn reply(&self, frame: &[u8], replies: &mut Replies<'_>) {
        match frame.first() {
            Some(b'l' | b'w' | b'h' | b'k' | b'N' | b'y') => self.later(frame, replies),
            Some(b'B') => self.block(frame, replies),
            Some(b'@') => replies.ready(|out| out.bytes.extend(std::thread::current().name().unwrap().bytes())),
            Some(b'n') => replies.none(),
            Some(b'c') => replies.close("on purpose"),
            Some(b'C') => replies.close_now("on purpose"),
            Some(b'x') => panic!("on purpose"),
            Some(b'u') => {}
            Some(b'f') => replies.ready(|out| self.file(out, false)),
            Some(b'F') => replies.ready(|out| self.file(out, true)),
            Some(b'm') => self.keep(frame, replies),
            Some(b'L') => replies.ready(|out| {
                let file = Arc::clone(self.file.as_ref().expect("the test has a file"));
                out.file(FileRange { file, position: 0, len: 1 << 31, cold: false, owner: None });
            }),
            // The argument is the reply size in MiB.
            Some(b'b') => replies.ready(|out| out.bytes.resize(out.bytes.len() + (usize::from(frame[1]) << 20), 1)),
            Some(b'e') => {
                let failed = replies.try_ready(|out| {
                    out.bytes.extend_from_slice(b"half a reply");
                    Err::<(), _>("no reply")
                });
                assert_eq!(failed, Err("no reply"));
                replies.ready(|out| out.bytes.extend_from_slice(b"error"));
            }
            _ => replies.ready(|out| out.bytes.extend_from_slice(frame)),
        }
    }
}

impl Service for TestService {
    type Session = ();

    fn connect(&self, peer: &Peer, _user: Option<String>) {
        self.peers.lock().unwrap().push(peer.clone());
        self.record(Event::Connected);
    }

    fn moved(&self, (): &mut (), peer: &Peer) {
        self.record(Event::Moved(peer.reactor));
    }

    fn unauthenticated_frame_limit(&self, (): &()) -> Option<usize> {
        self.unauthenticated_frame_limit
    }

    fn serve(&self, (): &mut (), frames: &mut Frames<'_>, replies: &mut Replies<'_>) {
        self.record(Event::Called);
        match frames.peek().and_then(<[u8]>::first) {
            // Take all frames before replying to the first.
            Some(b'a') => {
                let taken: Vec<&mut [u8]> = std::iter::from_fn(|| frames.take()).collect();
                for frame in taken {
                    self.record(Event::Served(frame.to_vec()));
                    self.reply(frame, replies);
                }
            }
            Some(b'0') => {}
            // One frame for each call. The argument is its charge.
            Some(b'o') => {
                let frame = frames.take().unwrap();
                self.record(Event::Served(frame.to_vec()));
                replies.charge(frame[1].into());
                self.reply(frame, replies);
            }
            _ => {
                while let Some(frame) = frames.take() {
                    self.record(Event::Served(frame.to_vec()));
                    self.reply(frame, replies);
                    if frames.peek().is_some_and(|next| next.starts_with(b"o")) {
                        break;
                    }
                }
            }
        }
    }

    /// An argument of `!` marks the requests of replication.
    fn may_use_reserve(&self, head: &[u8]) -> bool {
        head.get(1) == Some(&b'!')
    }

    fn disconnect(&self, (): ()) {
        self.record(Event::Disconnected);
    }
}

/// A listener at a free port of the loopback interface.
pub fn listener() -> ListenerConfig {
    ListenerConfig { name: "PLAINTEXT".into(), host: "127.0.0.1".into(), port: 0 }
}

/// A configuration with one listener and two reactors.
pub fn config() -> NetConfig {
    NetConfig { listeners: vec![listener()], reactors: Some(2), backlog: 1024, ..NetConfig::default() }
}

/// Binds real sockets.
pub fn bind(config: NetConfig) -> Result<BoundServer, NetError> {
    milena_testkit::wait::arm_watchdog();
    milena_testkit::raise_open_file_limit();

    BoundServer::bind(config, &Env::real())
}

/// A running server of a [`TestService`].
pub struct Running {
    pub server: Server,
    pub service: Arc<TestService>,
}

impl Running {
    pub fn start(config: NetConfig) -> Self {
        Self::with(config, TestService::default())
    }

    pub fn with(config: NetConfig, service: TestService) -> Self {
        let service = Arc::new(service);
        Self { server: bind(config).unwrap().start(Arc::clone(&service)).unwrap(), service }
    }

    pub fn address(&self) -> SocketAddr {
        self.server.local_addrs()[0].1
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address())
    }
}

/// A blocking client.
pub struct Client(pub TcpStream);

impl Client {
    pub fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).unwrap();
    }

    /// Sends bytes as they are; false once the server has closed the connection.
    pub fn try_send_raw(&mut self, bytes: &[u8]) -> bool {
        self.0.write_all(bytes).is_ok()
    }

    /// Sends frames with one call.
    pub fn send(&mut self, frames: &[&[u8]]) {
        self.send_raw(&frames.iter().flat_map(|frame| framed(frame)).collect::<Vec<_>>());
    }

    /// Receives one reply.
    pub fn receive(&mut self) -> Vec<u8> {
        receive(&mut self.0)
    }

    /// Sends one frame and expects it back.
    pub fn echo(&mut self, frame: &[u8]) {
        self.send(&[frame]);
        assert_eq!(self.receive(), frame);
    }

    /// Waits for a graceful close with no more data.
    pub fn assert_finished(&mut self) {
        assert_eq!(self.0.read(&mut [0; 1]).unwrap(), 0);
    }

    /// Waits for a close or a reset.
    pub fn assert_gone(&mut self) {
        match self.0.read(&mut [0; 1]) {
            Ok(0) => {}
            Err(e) if e.kind() == io::ErrorKind::ConnectionReset => {}
            other => panic!("still there: {other:?}"),
        }
    }

    pub fn finish_sending(&self) {
        self.0.shutdown(Shutdown::Write).unwrap();
    }
}

/// A frame with its prefix.
pub fn framed(frame: &[u8]) -> Vec<u8> {
    let mut bytes = u32::try_from(frame.len()).unwrap().to_be_bytes().to_vec();
    bytes.extend_from_slice(frame);
    bytes
}

/// Receives one reply.
pub fn receive(stream: &mut impl Read) -> Vec<u8> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix).unwrap();
    let mut reply = vec![0; u32::from_be_bytes(prefix) as usize];
    stream.read_exact(&mut reply).unwrap();
    reply
}
