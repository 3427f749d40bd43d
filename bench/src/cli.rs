//! Command-line options, in groups that the commands share.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::batch::{BatchSpec, Codec, Payload};
use crate::messages::FetchLimits;

/// Load tool, CPU meter and practical floor for servers that speak the Kafka protocol.
#[derive(Debug, Parser)]
#[command(version, about)]
pub(crate) struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
    /// Connect with TLS 1.3, and trust the certificate authority in this PEM file.
    #[arg(long, global = true, value_name = "FILE")]
    pub tls: Option<PathBuf>,
    /// Log in with SCRAM-SHA-512.
    #[arg(long, global = true, value_name = "USER=PASSWORD", value_parser = setting)]
    pub scram: Option<(String, String)>,
    /// Touch and free this much memory first, so that the server does not pay for the hypervisor's page faults.
    #[arg(long, global = true, value_name = "MIB")]
    pub touch_mib: Option<u64>,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Send record batches and check the offsets they get.
    Produce {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        #[command(flatten)]
        topic: TopicArgs,
        #[command(flatten)]
        load: Load,
    },
    /// Read an existing topic from its start repeatedly, and check the batches.
    Fetch {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        #[command(flatten)]
        fetch: FetchArgs,
        /// Topic to read.
        #[arg(long)]
        topic: String,
        /// Number of consumers. The partitions are divided among them.
        #[arg(long, default_value_t = 1)]
        consumers: u32,
    },
    /// Produce beside tail consumers, cold readers, idle consumers and silent connections.
    Mix {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        #[command(flatten)]
        topic: TopicArgs,
        #[command(flatten)]
        load: Load,
        #[command(flatten)]
        fetch: FetchArgs,
        #[command(flatten)]
        others: OtherClients,
    },
    /// Read an existing topic once in a new share group, and accept each record.
    Share {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        /// The topic.
        #[arg(long)]
        topic: String,
        /// Members of the group.
        #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
        consumers: u32,
    },
    /// Repeat one small request.
    Call {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        /// Which request.
        #[arg(long, value_enum, default_value_t = Call::Metadata)]
        api: Call,
        /// Topic of the Metadata requests. It is created if it does not exist.
        #[arg(long, default_value = "kbench-call")]
        topic: String,
        /// Partitions of that topic.
        #[arg(long, default_value_t = 12)]
        partitions: u32,
        /// Connections.
        #[arg(long, default_value_t = 1)]
        connections: u32,
        /// Requests in flight on each connection.
        #[arg(long, default_value_t = 1)]
        depth: usize,
    },
    /// Run transactions: `--spread` batches, each to a different partition of the connection, then a commit.
    Transact {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        #[command(flatten)]
        load: Load,
        /// A setting of the topic as `key=value`; may be repeated.
        #[arg(long, value_parser = setting)]
        config: Vec<(String, String)>,
    },
    /// Keep classic groups alive, and rebalance them.
    Groups {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        window: Window,
        #[command(flatten)]
        groups: GroupArgs,
    },
    /// Time a bystander's writes and offset commits beside a neighbour.
    Beside {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: NeighbourArgs,
    },
    /// Fill a compacted topic and measure until the server has compacted it.
    Compact {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        compact: CompactArgs,
    },
    /// Add a replica to each partition of a topic and measure until all are in the ISR, then remove them.
    CatchUp {
        #[command(flatten)]
        target: Target,
        /// An existing topic with one replica of each partition.
        #[arg(long)]
        topic: String,
    },
    /// Create topics of up to 1,000 partitions, and measure until every partition is served. The topics remain.
    Create {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        topics: ManyTopics,
    },
    /// Write the first record to each partition that `create` has made, with one request for each topic and leader.
    Touch {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        topics: ManyTopics,
    },
    /// Measure until each partition that `create` has made has a leader and a full ISR.
    Settle {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        topics: ManyTopics,
        /// Wait only until another broker than this one leads each partition.
        #[arg(long)]
        without: Option<i32>,
    },
    /// Kill the server, start it again, and time it until it serves every partition of a topic.
    Recover {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        recover: RecoverArgs,
    },
    /// Start a server and time it until it responds to ApiVersions, then stop it.
    Startup {
        /// Address at which the server will listen.
        #[arg(long)]
        addr: SocketAddr,
        /// Delay before memory is measured a second time, in seconds.
        #[arg(long, default_value_t = 5.0)]
        settle: f64,
        /// Leave the server running.
        #[arg(long)]
        keep: bool,
        /// The server's command line.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Write files back and drop them from the page cache.
    Evict {
        /// Folder whose files are dropped, at any depth.
        dir: PathBuf,
    },
    /// Measure the server's CPU time under another program's load.
    Watch {
        #[command(flatten)]
        target: Target,
        /// Length of the window, in s.
        #[arg(long, default_value_t = 4.0)]
        duration: f64,
        /// Comma-separated process ids of the load, for `client_cpu_s`.
        #[arg(long, value_delimiter = ',')]
        client_pid: Vec<u32>,
    },
    /// Run the baseline server, which does the minimum needed to store a log and respond correctly.
    Floor {
        /// Address to listen at.
        #[arg(long, default_value = "127.0.0.1:9092")]
        listen: SocketAddr,
        /// Comma-separated addresses of all nodes, in the same order on each. A load starts at the first.
        #[arg(long, value_delimiter = ',')]
        cluster: Vec<SocketAddr>,
        /// Directory for the log. The files of an earlier run are deleted.
        #[arg(long)]
        dir: PathBuf,
    },
}

/// The server under test.
#[derive(Args, Clone, Debug)]
pub(crate) struct Target {
    /// Address of the server, or of any broker of a cluster.
    #[arg(long, default_value = "127.0.0.1:9092")]
    pub addr: SocketAddr,
    /// Process id of the server, for CPU time and memory. For a cluster, the comma-separated ids of its brokers.
    #[arg(long, value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Replication factor of the topics that the run creates.
    #[arg(long, default_value_t = 1)]
    pub replicas: i16,
    /// Name of the server in the output.
    #[arg(long, default_value = "server")]
    pub server: String,
    /// The cell's name in the output.
    #[arg(long, default_value = "")]
    pub cell: String,
    /// Use topic names (Produce 9, Fetch 12) even where the server knows topic ids (13, 13).
    #[arg(long)]
    pub names: bool,
}

/// Topics of up to 1,000 partitions.
#[derive(Args, Clone, Debug)]
pub(crate) struct ManyTopics {
    /// Partitions of all topics together.
    #[arg(long)]
    pub partitions: u32,
    /// The start of their names. By default each run generates one.
    #[arg(long)]
    pub prefix: Option<String>,
}

/// When to measure.
#[derive(Args, Clone, Debug)]
pub(crate) struct Window {
    /// Load before the steady window, in s.
    #[arg(long, default_value_t = 1.0)]
    pub warmup: f64,
    /// Length of the steady window, in s.
    #[arg(long, default_value_t = 4.0)]
    pub duration: f64,
    /// Ends the steady window after this many MiB of batches.
    #[arg(long)]
    pub max_mib: Option<u64>,
    /// Ends the steady window after this many requests, not counting fetches without records.
    #[arg(long)]
    pub max_requests: Option<u64>,
}

/// The topic produced to.
#[derive(Args, Clone, Debug)]
pub(crate) struct TopicArgs {
    /// Name of the topic, which must not exist. By default each run generates one.
    #[arg(long)]
    pub topic: Option<String>,
    /// Number of partitions.
    #[arg(long, default_value_t = 12)]
    pub partitions: u32,
    /// Number of partitions to produce to; all by default.
    #[arg(long)]
    pub active: Option<u32>,
    /// A setting of the topic as `key=value`; may be repeated.
    #[arg(long, value_parser = setting)]
    pub config: Vec<(String, String)>,
    /// Keep the topic after the run.
    #[arg(long)]
    pub keep: bool,
}

impl TopicArgs {
    /// How many partitions are produced to.
    pub(crate) fn active(&self) -> u32 {
        self.active.map_or(self.partitions, |active| active.min(self.partitions))
    }
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("not key=value")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// The produce load.
#[derive(Args, Clone, Debug)]
pub(crate) struct Load {
    /// Producers, each with a connection to each of its leaders. The partitions are divided among them, or shared if
    /// there are too few.
    #[arg(long, default_value_t = 4)]
    pub connections: u32,
    /// Requests in flight on each connection.
    #[arg(long, default_value_t = 5)]
    pub depth: usize,
    /// Required acknowledgements: 0, 1 or -1.
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    pub acks: i16,
    /// Records per second of all connections together: an open loop. Without it, a closed loop.
    #[arg(long)]
    pub rate: Option<f64>,
    /// Bytes of a record's value.
    #[arg(long, default_value_t = 1024)]
    pub record_bytes: usize,
    /// Maximum uncompressed size of a batch, in bytes.
    #[arg(long, default_value_t = 64 << 10)]
    pub batch_bytes: usize,
    /// Records of a batch, instead of `--batch-bytes`.
    #[arg(long)]
    pub records: Option<u32>,
    /// Compression.
    #[arg(long, value_enum, default_value_t = Codec::None)]
    pub codec: Codec,
    /// Content of the values.
    #[arg(long, value_enum, default_value_t = Payload::Random)]
    pub payload: Payload,
    /// Maximum number of batches in a request, each for a different partition.
    #[arg(long, default_value_t = 1)]
    pub spread: usize,
    /// Send as idempotent producers: with producer ids and sequence numbers.
    #[arg(long)]
    pub idempotent: bool,
    /// Number of distinct keys, for a compacted topic. By default records have no key.
    #[arg(long)]
    pub keys: Option<u64>,
}

/// Options of `recover`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RecoverArgs {
    /// The server's log directory, whose recovery points are removed, so that every batch must be checked.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// Topic that must be served.
    #[arg(long)]
    pub topic: String,
}

/// Options of `groups`. A new group first waits for the server's initial rebalance delay, so the warm-up
/// must be longer.
#[derive(Args, Clone, Debug)]
pub(crate) struct GroupArgs {
    /// Groups.
    #[arg(long, default_value_t = 100)]
    pub groups: u32,
    /// Members of each group, with a connection each.
    #[arg(long, default_value_t = 10)]
    pub members: u32,
    /// Heartbeat interval, in ms. The run fails if a response takes longer.
    #[arg(long, default_value_t = 3000)]
    pub heartbeat_ms: u64,
    /// Interval between rebalances of a group, in ms. By default there are none.
    #[arg(long)]
    pub rebalance_ms: Option<u64>,
    /// After each heartbeat, commit an offset of the member's own partition.
    #[arg(long)]
    pub commit: bool,
    /// Session timeout, in ms.
    #[arg(long, default_value_t = 10_000)]
    pub session_ms: i32,
}

/// Options of `beside`.
#[derive(Args, Clone, Debug)]
pub(crate) struct NeighbourArgs {
    /// The neighbour.
    #[arg(value_enum)]
    pub neighbour: Neighbour,
    /// Only create the topics, transactional ids or ACLs that the neighbour needs. Do this once before measuring.
    #[arg(long)]
    pub set_up: bool,
    /// Scale factor for the neighbour's size. It must be that of `--set-up`.
    #[arg(long, default_value_t = 1.0)]
    pub scale: f64,
    /// Length of the window, in s. That of `group-start` lasts until the group is stable.
    #[arg(long, default_value_t = 10.0)]
    pub duration: f64,
    /// Keep each CPU busy with a spinning thread during the window.
    #[arg(long)]
    pub busy: bool,
    /// Run only the neighbour, so that the servers' CPU time is its own.
    #[arg(long)]
    pub no_bystander: bool,
    /// Address of the TLS listener for `tls-storm`.
    #[arg(long)]
    pub storm_addr: Option<SocketAddr>,
    /// PEM file with the certificate authority of that listener.
    #[arg(long, value_name = "FILE")]
    pub storm_authority: Option<PathBuf>,
}

/// The neighbours of `beside`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Neighbour {
    /// The bystander is alone.
    None,
    /// 1,000 consumers start on 5,000 partitions.
    GroupStart,
    /// 300 consumers of 2,000 topics stop.
    GroupStop,
    /// Topics are created beside 1,000 groups that subscribe by regular expression.
    RegexTopics,
    /// 100,000 transactional ids are listed by pattern.
    ListTransactions,
    /// The broker compresses a producer's batches with zstd at level 15.
    Recompression,
    /// 5,000 TLS clients connect.
    TlsStorm,
    /// 30 clients request the metadata of all topics.
    Metadata,
    /// 3,000 of 60,000 ACLs are deleted.
    DeleteAcls,
}

/// Options of `compact`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CompactArgs {
    /// The server's log directory, where its files are counted and its checkpoint is read.
    #[arg(long)]
    pub data_dir: PathBuf,
    /// MiB of batches.
    #[arg(long, default_value_t = 256)]
    pub mib: u64,
    /// Number of distinct keys, all equally frequent.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Size of a segment.
    #[arg(long, default_value_t = 32 << 20)]
    pub segment_bytes: u64,
    /// Bytes of a record's value.
    #[arg(long, default_value_t = 1024)]
    pub record_bytes: usize,
    /// Compression.
    #[arg(long, value_enum, default_value_t = Codec::None)]
    pub codec: Codec,
    /// Content of the values.
    #[arg(long, value_enum, default_value_t = Payload::Random)]
    pub payload: Payload,
}

impl CompactArgs {
    /// The shape of the batches.
    pub(crate) fn batch_spec(&self) -> BatchSpec {
        BatchSpec {
            record_bytes: self.record_bytes,
            batch_bytes: 64 << 10,
            records: None,
            codec: self.codec,
            payload: self.payload,
            keys: Some(self.keys),
        }
    }
}

impl Load {
    /// The shape of the batches.
    pub(crate) fn batch_spec(&self) -> BatchSpec {
        BatchSpec {
            record_bytes: self.record_bytes,
            batch_bytes: self.batch_bytes,
            records: self.records,
            codec: self.codec,
            payload: self.payload,
            keys: self.keys,
        }
    }
}

/// How consumers read.
#[derive(Args, Clone, Debug)]
pub(crate) struct FetchArgs {
    /// Longest wait of a fetch without data, in ms.
    #[arg(long, default_value_t = 500)]
    pub max_wait_ms: i32,
    /// Minimum size of a fetch response, in bytes.
    #[arg(long, default_value_t = 1)]
    pub min_bytes: i32,
    /// Maximum size of a fetch response, in bytes.
    #[arg(long, default_value_t = 50 << 20)]
    pub max_bytes: i32,
    /// Maximum size per partition in a fetch response, in bytes.
    #[arg(long, default_value_t = 1 << 20)]
    pub partition_bytes: i32,
    /// Check the CRC of every batch.
    #[arg(long)]
    pub check_crc: bool,
    /// Send whole requests rather than use a fetch session.
    #[arg(long)]
    pub no_session: bool,
}

impl FetchArgs {
    /// The limits of each request.
    pub(crate) fn limits(&self) -> FetchLimits {
        FetchLimits {
            max_wait_ms: self.max_wait_ms,
            min_bytes: self.min_bytes,
            max_bytes: self.max_bytes,
            partition_bytes: self.partition_bytes,
        }
    }
}

/// The clients that `mix` runs beside the producers.
#[derive(Args, Clone, Debug)]
pub(crate) struct OtherClients {
    /// Tail consumers, each of which reads every partition produced to.
    #[arg(long, default_value_t = 0)]
    pub fanout: u32,
    /// Existing topic that the cold readers read once, from the start of the steady window on.
    #[arg(long, requires = "cold_readers")]
    pub cold_topic: Option<String>,
    /// Number of cold readers. They divide the partitions, and the window ends when all reach the end.
    #[arg(long, default_value_t = 0)]
    pub cold_readers: u32,
    /// Consumers that long-poll an idle topic.
    #[arg(long, default_value_t = 0)]
    pub idle: u32,
    /// Partitions that each idle consumer polls.
    #[arg(long, default_value_t = 10)]
    pub idle_partitions: u32,
    /// Connections that send no requests.
    #[arg(long, default_value_t = 0)]
    pub silent: u32,
}

/// Requests that `call` repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Call {
    /// Metadata of one topic.
    Metadata,
    /// ApiVersions.
    ApiVersions,
    /// A whole short connection: connect, ApiVersions, Metadata of one topic, close. It counts as one request.
    Connection,
    /// OffsetCommit of all partitions of one topic; each connection has a group of its own.
    OffsetCommit,
}
