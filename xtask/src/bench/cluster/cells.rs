//! The workloads of `cargo xtask bench --cluster`.

/// A workload, and the figures by which it compares the clusters.
pub(super) struct Cell {
    pub(super) name: &'static str,
    /// kbench's command and arguments.
    pub(super) command: &'static str,
    pub(super) load: Load,
    pub(super) figures: &'static [Figure],
}

impl Cell {
    /// The records per second of a paced cell.
    pub(super) fn rate(&self) -> Option<f64> {
        match self.load {
            Load::Paced { rate, .. } => Some(rate),
            Load::Copy { .. } => None,
        }
    }
}

/// What a cell measures, and the topic that it needs first.
#[derive(Clone, Copy)]
pub(super) enum Load {
    /// An open loop of `rate` records per second at replication factor 3, beside a topic of `idle` partitions.
    Paced { rate: f64, idle: f64 },
    /// The copy of a topic of this size to empty replicas.
    Copy { gigabytes: f64 },
}

/// A figure in kbench's report.
pub(super) struct Figure {
    /// Its JSON pointer.
    pub(super) pointer: &'static str,
    pub(super) unit: &'static str,
    /// The target: the highest ratio to Apache Kafka that Milena aims for.
    pub(super) reach: f64,
}

const fn figure(pointer: &'static str, unit: &'static str, reach: f64) -> Figure {
    Figure { pointer, unit, reach }
}

const fn paced(rate: f64) -> Load {
    Load::Paced { rate, idle: 0.0 }
}

/// The cells, in the order in which they run. The first warms up most of a JVM's request path, and the last leaves
/// thousands of partitions behind. A rate is lowered on a machine where Apache Kafka does not sustain it.
pub(super) const CELLS: [Cell; 7] = [
    Cell {
        name: "rf3-small",
        command: "produce --connections 16 --depth 5 --record-bytes 100 --records 1",
        load: paced(5_000.0),
        figures: &[figure("/us_per_request", "µs/request", 0.15)],
    },
    Cell {
        name: "rf3-latency",
        command: "produce --connections 12 --depth 5 --idempotent --record-bytes 1024 --records 1",
        load: paced(2_000.0),
        figures: &[figure("/latency_us/p50", "µs p50", 0.5), figure("/latency_us/p99", "µs p99", 0.5)],
    },
    Cell {
        name: "rf3-1k",
        command: "produce --connections 1 --spread 12 --depth 5 --idempotent --record-bytes 1024 --codec lz4",
        load: paced(40_000.0),
        figures: &[figure("/us_per_record", "µs/record", 0.4)],
    },
    Cell {
        name: "rf3-100b",
        command: "produce --connections 1 --spread 12 --depth 5 --idempotent --record-bytes 100 --codec lz4",
        load: paced(300_000.0),
        figures: &[figure("/us_per_record", "µs/record", 0.4)],
    },
    Cell {
        name: "rf3-txn",
        command: "transact --connections 8 --spread 10 --record-bytes 100 --records 1",
        load: paced(1_000.0),
        figures: &[figure("/us_per_request", "µs/transaction", 0.25)],
    },
    Cell {
        name: "catch-up",
        command: "catch-up",
        load: Load::Copy { gigabytes: 5.0 },
        figures: &[figure("/cpu_s_per_gb", "CPU s/GB", 0.6)],
    },
    // A controller creates a little less than 10,000 partitions with one request.
    Cell {
        name: "rf3-idle",
        command: "produce --partitions 10 --connections 1 --spread 10 --idempotent --record-bytes 100 --records 1",
        load: Load::Paced { rate: 200.0, idle: 9_990.0 },
        figures: &[figure("/server_cores", "CPUs", 0.15)],
    },
];
