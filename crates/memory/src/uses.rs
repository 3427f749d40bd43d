//! The table of shares.

const MIB: u64 = 1 << 20;
/// The smallest memory limit that the manual allows. Below it, the shares shrink no further.
pub const SMALLEST_LIMIT: u64 = 128 * MIB;

macro_rules! uses {
    ($($(#[$doc:meta])* $variant:ident: $name:literal, $least:literal, $most:literal;)*) => {
        /// What a share is for.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Use {
            $($(#[$doc])* $variant,)*
        }

        impl Use {
            /// All uses.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Its name in messages and metrics.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Its size in bytes in a [`Budget`](crate::Budget) of this scale.
            pub fn bytes(self, scale: Option<u64>) -> usize {
                let (least, most): (u64, u64) = match self {
                    $(Self::$variant => ($least, $most),)*
                };
                let mib = scale.map_or(most, |scale| (least.saturating_mul(scale) / SMALLEST_LIMIT).clamp(least, most));
                usize::try_from(mib * MIB).unwrap_or(usize::MAX)
            }
        }
    };
}

// The name, the MiB under the smallest limit, and the MiB without a limit.
uses! {
    /// A large batch that the node must read: its bytes, its records, their copy, and the decoder's window.
    Decompression: "decompression", 12, 16384;
    /// Responses that are built in memory, until they are sent.
    Responses: "responses", 6, 1024;
    /// The fetch sessions of consumers.
    FetchSessions: "fetch-sessions", 4, 512;
    /// The sessions of share consumers, and the share partitions that they have loaded.
    ShareSessions: "share-sessions", 2, 4096;
    /// The jobs of share groups that are in flight or wait.
    ShareJobs: "share-jobs", 3, 4096;
    /// What followers have fetched, until it is appended.
    Replication: "replication", 4, 4096;
    /// What mirrors have fetched, until it is appended.
    Mirrors: "mirrors", 3, 512;
    /// The journal's records on their way to the disk.
    Journal: "journal", 2, 64;
    /// The connections of all HTTP listeners, the bodies of their requests, and responses without records.
    HttpBodies: "http-bodies", 6, 1024;
    /// What the REST proxy and the console send to a broker, and the Kafka clients of their logins.
    HttpWrites: "http-writes", 8, 256;
    /// The records that the REST proxy and the console read. Slow downloads cannot fail a write.
    HttpReads: "http-reads", 6, 512;
    /// Parsed schemas, and the work with them.
    Schemas: "schemas", 4, 2048;
    /// The audit log's queue.
    Audit: "audit", 1, 64;
    /// The list of who writes and reads which topic.
    ClientList: "client-list", 1, 16;
    /// The metrics that clients push.
    ClientMetrics: "client-metrics", 1, 36;
    /// The usage of quotas, by user and client id.
    Quotas: "quotas", 1, 32;
    /// Copies of the last batches of logs, which only save work.
    LogTails: "log-tails", 1, 8;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_grows_with_the_limit_between_its_bounds() {
        let mib = |limit: Option<u64>| Use::Mirrors.bytes(limit.map(|mib| mib * MIB)) >> 20;

        let sizes = [Some(1), Some(128), Some(320), Some(1 << 40), None].map(mib);

        assert_eq!(sizes, [3, 3, 7, 512, 512]);
    }
}
