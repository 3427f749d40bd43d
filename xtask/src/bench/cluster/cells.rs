//! The workloads of `cargo xtask bench --cluster`.

/// kbench's arguments for a replicated topic. Acks are `all` by default.
pub(super) const REPLICATED: &str = "--replicas 3 --config min.insync.replicas=2";
/// The size of the topic of `catch-up` and `first-read`.
pub(super) const COPIED_BYTES: f64 = 1e9;

/// kbench's arguments for a topic of 12 partitions that rolls about every 20 s under this load, and keeps one full segment.
pub(super) fn retention(bytes_per_s: f64) -> String {
    let bytes = ((bytes_per_s * 20.0 / 12.0) as u64).clamp(1 << 20, 64 << 20);
    format!("--config segment.bytes={bytes} --config retention.bytes={bytes}")
}

/// A workload, and the figures by which it compares the clusters.
pub(super) struct Cell {
    pub(super) name: &'static str,
    /// kbench's command and arguments, or the arguments of the Java producer.
    pub(super) command: &'static str,
    pub(super) load: Load,
    pub(super) figures: &'static [Figure],
}

impl Cell {
    /// The records per second of a paced cell.
    pub(super) fn rate(&self) -> Option<f64> {
        match self.load {
            Load::Paced { rate, .. } => Some(rate),
            _ => None,
        }
    }

    /// kbench's arguments without rate, window and size.
    pub(super) fn arguments(&self) -> String {
        match self.load {
            Load::Paced { record_bytes, .. } => format!("{} --record-bytes {record_bytes} {REPLICATED}", self.command),
            _ => self.command.to_owned(),
        }
    }
}

/// What a cell measures, and the topic that it needs first.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// An open loop of `rate` records per second at replication factor 3, possibly beside the partitions of [`CREATE`].
    Paced { rate: f64, record_bytes: f64, is_beside_idle: bool },
    /// A fixed rate from Apache Kafka's load tools.
    Java { rate: f64, record_bytes: f64, has_consumer: bool },
    /// The copy of a topic to empty replicas.
    Copy,
    /// The read of a topic whose records are neither recent nor cached.
    FirstRead,
    /// The creation of 10,000 partitions.
    Create,
}

/// A figure in kbench's report.
pub(super) struct Figure {
    /// Its JSON pointer.
    pub(super) pointer: &'static str,
    pub(super) unit: &'static str,
    /// The target: the highest ratio to Apache Kafka that Milena aims for.
    pub(super) reach: Option<f64>,
    /// The same for the ratio to the baseline server.
    pub(super) floor_reach: Option<f64>,
    pub(super) is_cpu: bool,
}

const fn time(pointer: &'static str, unit: &'static str, reach: Option<f64>) -> Figure {
    Figure { pointer, unit, reach, floor_reach: None, is_cpu: false }
}

const fn cpu(pointer: &'static str, unit: &'static str, reach: f64) -> Figure {
    Figure { pointer, unit, reach: Some(reach), floor_reach: Some(1.4), is_cpu: true }
}

const fn paced(rate: f64, record_bytes: f64) -> Load {
    Load::Paced { rate, record_bytes, is_beside_idle: false }
}

const fn java_figures(reach: f64) -> [Figure; 2] {
    [cpu("/us_per_record", "µs/record", reach), time("/mean_latency_ms", "ms mean latency", None)]
}

pub(super) const CREATE: Cell = Cell {
    name: "create-10k",
    command: "create --replicas 3",
    load: Load::Create,
    figures: &[time("/served_s", "s", Some(0.1))],
};

/// The cells, in the order in which they run. The first warms up most of a JVM's request path, and the last two leave
/// thousands of partitions behind. A rate is lowered on a machine where Apache Kafka does not sustain it.
pub(super) const CELLS: [Cell; 12] = [
    Cell {
        name: "rf3-small",
        command: "produce --connections 16 --depth 5 --records 1",
        load: paced(5_000.0, 100.0),
        figures: &[cpu("/us_per_request", "µs/request", 0.2)],
    },
    Cell {
        name: "rf3-latency",
        command: "produce --connections 12 --depth 5 --idempotent --records 1",
        load: paced(200.0, 1024.0),
        figures: &[time("/latency_us/p50", "µs p50", Some(0.3)), time("/latency_us/p99", "µs p99", Some(0.3))],
    },
    Cell {
        name: "rf3-1k",
        command: "produce --connections 1 --spread 12 --depth 5 --idempotent --codec lz4",
        load: paced(40_000.0, 1024.0),
        figures: &[cpu("/us_per_record", "µs/record", 0.35)],
    },
    Cell {
        name: "rf3-100b",
        command: "produce --connections 1 --spread 12 --depth 5 --idempotent --codec lz4",
        load: paced(300_000.0, 100.0),
        figures: &[cpu("/us_per_record", "µs/record", 0.35)],
    },
    Cell {
        name: "rf3-txn",
        command: "transact --connections 8 --spread 10 --records 1",
        load: paced(1_000.0, 100.0),
        figures: &[Figure { floor_reach: Some(2.0), ..cpu("/us_per_request", "µs/transaction", 0.5) }],
    },
    Cell {
        name: "java-single",
        command: "--command-property linger.ms=0",
        load: Load::Java { rate: 300.0, record_bytes: 100.0, has_consumer: true },
        figures: &java_figures(0.45),
    },
    Cell {
        name: "java-default",
        command: "",
        load: Load::Java { rate: 5_000.0, record_bytes: 1024.0, has_consumer: true },
        figures: &java_figures(0.4),
    },
    Cell {
        name: "java-batched",
        command: "--command-property batch.size=262144 linger.ms=20",
        load: Load::Java { rate: 20_000.0, record_bytes: 1024.0, has_consumer: false },
        figures: &java_figures(0.6),
    },
    Cell { name: "catch-up", command: "catch-up", load: Load::Copy, figures: &[cpu("/cpu_s_per_gb", "CPU s/GB", 0.4)] },
    Cell {
        name: "first-read",
        command: "fetch --consumers 1",
        load: Load::FirstRead,
        figures: &[Figure { floor_reach: None, ..cpu("/cpu_s_per_gb", "CPU s/GB", 1.0) }],
    },
    CREATE,
    Cell {
        name: "rf3-idle",
        command: "produce --partitions 10 --connections 1 --spread 10 --idempotent --records 1",
        load: Load::Paced { rate: 200.0, record_bytes: 100.0, is_beside_idle: true },
        figures: &[Figure { floor_reach: None, ..cpu("/server_cores", "CPUs", 0.1) }],
    },
];
