//! The practical floor: one thread, epoll, pooled receive buffers, one vectored write a partition
//! and one send a connection in each wake-up, sendfile for what is read.
//!
//! It keeps a true log and responds correctly, so that the load tool's checks hold for it; beyond that
//! it does nothing a real server must do: no CRC check, no elections, no index on disk, no fsync,
//! no recovery, no quota, no security, no metric. A server can't well use less CPU than this.

mod admin;
mod cluster;
mod conn;
mod handlers;
mod log;
mod replication;
#[cfg(test)]
pub(crate) mod tests;
mod transactions;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{ErrorKind, IoSlice};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use rustix::event::{Timespec, epoll};

use cluster::{Cluster, Message};
use conn::{Conn, Pool, Verification};
use handlers::{Broker, Intake};
use log::{Log, Node, PartitionId, Pending};
use transactions::Transactions;

/// The listener's number among the epoll events.
const LISTENER: u64 = u64::MAX;

struct Server {
    epoll: OwnedFd,
    listener: TcpListener,
    conns: Vec<Option<Conn>>,
    pool: Pool,
    broker: Broker,
    started: Instant,
    /// Deadlines of waiting fetches: time in ns, connection. Completed ones stay until due.
    deadlines: BinaryHeap<Reverse<(u64, usize)>>,
    /// Connections with work in this wake-up.
    touched: Vec<usize>,
    has_lost_peer: bool,
}

/// Serves until it or another node of `cluster` is killed. A single node has an empty `cluster`.
pub(crate) fn serve(listen: SocketAddr, cluster: &[SocketAddr], dir: &Path) -> Result<()> {
    let listener = TcpListener::bind(listen).with_context(|| format!("listening at {listen}"))?;
    Server::new(listener, cluster, dir)?.run()
}

impl Server {
    fn new(listener: TcpListener, cluster: &[SocketAddr], dir: &Path) -> Result<Self> {
        listener.set_nonblocking(true)?;
        let own = listener.local_addr()?;
        let cluster = Cluster::new(own, if cluster.is_empty() { std::slice::from_ref(&own) } else { cluster })?;
        let mut log = Log::create(dir, cluster.node, cluster.peers.len())?;
        let transactions = Transactions::new(&mut log, &cluster)?;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(&epoll, &listener, epoll::EventData::new_u64(LISTENER), epoll::EventFlags::IN)?;
        Ok(Self {
            epoll,
            listener,
            conns: Vec::new(),
            pool: Pool::default(),
            broker: Broker { log, intake: Intake::default(), cluster, transactions, released: Vec::new(), now: 0 },
            started: Instant::now(),
            deadlines: BinaryHeap::new(),
            touched: Vec::new(),
            has_lost_peer: false,
        })
    }

    fn run(mut self) -> Result<()> {
        let own = self.broker.cluster.node;
        (0..self.broker.cluster.peers.len()).filter(|node| *node != own).try_for_each(|node| self.connect(node))?;
        self.finish();
        let mut events = Vec::with_capacity(1024);
        while !self.has_lost_peer {
            let timeout = self.timeout();
            events.clear();
            match epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut events), timeout.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(e) => return Err(e.into()),
            }
            self.broker.now = self.started.elapsed().as_nanos() as u64;
            for event in &events {
                match event.data.u64() {
                    LISTENER => self.accept()?,
                    number => self.read(number as usize, event.flags),
                }
            }
            self.write_batches()?;
            self.exchange_messages()?;
            self.replicate();
            self.expire();
            self.finish();
        }
        Ok(())
    }

    /// Opens a connection for messages and one for replica fetches, and queues the first fetch.
    fn connect(&mut self, node: Node) -> Result<()> {
        let addr = self.broker.cluster.peers[node].addr;
        let connect = || TcpStream::connect(addr).map_err(|error| anyhow!("connecting to {addr}: {error}"));
        let link = crate::admin::retry(Duration::from_millis(10), connect)?;
        self.broker.cluster.peers[node].link = Some(self.register(Conn::new(link)?)?);
        let mut fetcher = Conn::new(connect()?)?;
        fetcher.is_peer = true;
        let at = self.broker.cluster.begin(&mut fetcher.out, replication::FETCH);
        handlers::seal(&mut fetcher.out, at, 0);
        fetcher.queue_bytes(at);
        let number = self.register(fetcher)?;
        self.touch(number);
        Ok(())
    }

    /// Handles received messages and sends those that are ready, until neither is left.
    fn exchange_messages(&mut self) -> Result<()> {
        loop {
            while let Some((from, message)) = self.broker.cluster.inbox.pop_front() {
                self.on_message(from, message)?;
            }
            let cluster = &mut self.broker.cluster;
            let Some((to, message)) = cluster.next_ready(&mut self.broker.log) else { return Ok(()) };
            if to == cluster.node {
                cluster.inbox.push_back((to, message));
            } else if let Some(number) = cluster.peers[to].link
                && let Some(conn) = &mut self.conns[number]
            {
                let from = conn.out.len();
                cluster.encode(message, &mut conn.out);
                conn.queue_bytes(from);
                self.touch(number);
            }
        }
    }

    fn on_message(&mut self, from: Node, message: Message) -> Result<()> {
        match message {
            Message::InSync(id) => {
                if let Some(partition) = self.broker.log.partition(id) {
                    partition.is_in_sync = true;
                }
            }
            Message::AddPartitions(key, client) => self.broker.add_partitions(key, from, client)?,
            Message::PartitionsAdded(client) => {
                let Some(Some(conn)) = self.conns.get_mut(client) else { return Ok(()) };
                conn.verification = Verification::Done;
                let handled = handle_all(conn, client, &mut self.broker);
                self.close_unless(client, handled.map(|()| true));
                self.touch(client);
                self.write_batches()?;
            }
            Message::WriteMarkers(key) => self.broker.write_markers(key, from)?,
            Message::MarkersWritten(key) => self.broker.on_markers_written(key, from)?,
            Message::Completed(key) => self.broker.on_completed(key),
        }
        Ok(())
    }

    /// Touches the producers that followers have acknowledged, and completes the replica fetches that are due.
    fn replicate(&mut self) {
        while let Some(number) = self.broker.released.pop() {
            self.touch(number);
        }
        for node in 0..self.broker.cluster.peers.len() {
            let Broker { cluster, log, now, .. } = &mut self.broker;
            let has_records = !log.unsent[node].is_empty();
            if let Some((_, number)) =
                cluster.peers[node].fetch.take_if(|(deadline, _)| has_records || *deadline <= *now)
                && let Some(conn) = &mut self.conns[number]
            {
                self.broker.send_records(node, conn);
                self.touch(number);
            }
        }
    }

    fn timeout(&self) -> Option<Timespec> {
        let replica_fetches = self.broker.cluster.peers.iter().filter_map(|peer| peer.fetch);
        let (deadline, _) = replica_fetches.chain(self.deadlines.peek().map(|first| first.0)).min()?;
        let ns = deadline.saturating_sub(self.started.elapsed().as_nanos() as u64);
        Some(Timespec { tv_sec: (ns / 1_000_000_000) as i64, tv_nsec: (ns % 1_000_000_000) as i64 })
    }

    fn accept(&mut self) -> Result<()> {
        loop {
            let stream = match self.listener.accept() {
                Ok((stream, _)) => stream,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(e) => return Err(e.into()),
            };
            self.register(Conn::new(stream)?)?;
        }
    }

    fn register(&mut self, conn: Conn) -> Result<usize> {
        let number = self.conns.iter().position(Option::is_none).unwrap_or(self.conns.len());
        epoll::add(&self.epoll, &conn.stream, epoll::EventData::new_u64(number as u64), epoll::EventFlags::IN)?;
        if number == self.conns.len() {
            self.conns.push(None);
        }
        self.conns[number] = Some(conn);
        Ok(number)
    }

    /// Reads once from a connection and handles each whole request.
    fn read(&mut self, number: usize, flags: epoll::EventFlags) {
        self.touch(number);
        if !flags.intersects(epoll::EventFlags::IN | epoll::EventFlags::HUP | epoll::EventFlags::ERR) {
            return;
        }
        let Some(conn) = &mut self.conns[number] else { return };
        let handled = conn.receive(&mut self.pool).and_then(|open| {
            handle_all(conn, number, &mut self.broker)?;
            Ok(open)
        });
        self.close_unless(number, handled);
    }

    /// Appends what this wake-up took in: one vectored write a partition.
    fn write_batches(&mut self) -> Result<()> {
        for (id, batches) in std::mem::take(&mut self.broker.intake.dirty) {
            self.write_partition(id, &batches)?;
        }
        Ok(())
    }

    fn write_partition(&mut self, id: PartitionId, batches: &[Pending]) -> Result<()> {
        for batch in batches {
            if let Some(conn) = &mut self.conns[batch.conn] {
                crate::batch::set_base_offset(&mut conn.buffer[batch.range.clone()], batch.base_offset);
            }
        }
        let written: Vec<(i64, IoSlice<'_>)> = batches
            .iter()
            .filter_map(|batch| {
                let conn = self.conns[batch.conn].as_ref()?;
                Some((batch.base_offset, IoSlice::new(&conn.buffer[batch.range.clone()])))
            })
            .collect();
        self.broker.log.append(id, &written)?;
        let Some(partition) = self.broker.log.partition(id) else { return Ok(()) };
        for &consumer in &partition.consumers {
            if let Some(conn) = &mut self.conns[consumer]
                && conn.fetch.is_some()
                && !std::mem::replace(&mut conn.touched, true)
            {
                self.touched.push(consumer);
            }
        }
        Ok(())
    }

    /// Touches the connections whose fetch has waited long enough.
    fn expire(&mut self) {
        while let Some(&Reverse((deadline, number))) = self.deadlines.peek()
            && deadline <= self.broker.now
        {
            self.deadlines.pop();
            self.touch(number);
        }
    }

    fn touch(&mut self, number: usize) {
        if let Some(conn) = &mut self.conns[number]
            && !std::mem::replace(&mut conn.touched, true)
        {
            self.touched.push(number);
        }
    }

    /// Completes fetches, sends, and gives buffers back.
    fn finish(&mut self) {
        for number in std::mem::take(&mut self.touched) {
            let Some(conn) = &mut self.conns[number] else { continue };
            conn.touched = false;
            let done = finish_one(conn, number, &mut self.broker, &mut self.pool, &self.epoll);
            if let (Ok(()), Some(fetch)) = (&done, &conn.fetch)
                && conn.armed != fetch.deadline
            {
                conn.armed = fetch.deadline;
                self.deadlines.push(Reverse((fetch.deadline, number)));
            }
            self.close_unless(number, done.map(|()| true));
        }
    }

    /// Closes a connection whose client has gone or broken the protocol.
    fn close_unless(&mut self, number: usize, open: Result<bool>) {
        match open {
            Ok(true) => return,
            Ok(false) => {}
            Err(e) => eprintln!("floor: closing a connection: {e:#}"),
        }
        // What it has sent still stands in its buffer: written before the buffer goes.
        if let Err(e) = self.write_batches() {
            eprintln!("floor: {e:#}");
        }
        if let Some(conn) = self.conns[number].take() {
            self.has_lost_peer |= conn.is_peer;
            for id in conn.follows {
                if let Some(partition) = self.broker.log.partition(id) {
                    partition.consumers.retain(|&consumer| consumer != number);
                }
            }
        }
    }
}

fn handle_all(conn: &mut Conn, number: usize, broker: &mut Broker) -> Result<()> {
    while let Some(at) = conn.next_frame() {
        broker.handle(conn, number, at)?;
    }
    Ok(())
}

/// Ends a connection's part in a wake-up.
fn finish_one(conn: &mut Conn, number: usize, broker: &mut Broker, pool: &mut Pool, epoll: &OwnedFd) -> Result<()> {
    conn.tidy(pool)?;
    broker.fetch(conn, number)?;
    if let Some(partition) = conn.release(&mut broker.log).and_then(|id| broker.log.partition(id)) {
        partition.producers.push(number);
    }
    let wants_write = !conn.flush()?;
    if wants_write != conn.wants_write {
        conn.wants_write = wants_write;
        let mut flags = epoll::EventFlags::IN;
        flags.set(epoll::EventFlags::OUT, wants_write);
        epoll::modify(epoll, &conn.stream, epoll::EventData::new_u64(number as u64), flags)?;
    }
    Ok(())
}
