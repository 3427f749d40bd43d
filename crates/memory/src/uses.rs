//! The table of shares.

const MIB: u64 = 1 << 20;
/// The smallest memory limit that the manual allows. Below it, the shares shrink no further.
const SMALLEST_LIMIT: u64 = 128 * MIB;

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

            /// Its size in bytes under a memory limit, with which it grows in proportion, or without one.
            pub fn bytes(self, limit: Option<u64>) -> usize {
                let (least, most): (u64, u64) = match self {
                    $(Self::$variant => ($least, $most),)*
                };
                let mib = limit.map_or(most, |limit| (least.saturating_mul(limit) / SMALLEST_LIMIT).clamp(least, most));
                usize::try_from(mib * MIB).unwrap_or(usize::MAX)
            }
        }
    };
}

// The name, the MiB under the smallest limit, and the MiB without a limit.
uses! {
    /// Compressed batches that the node must read: their records, and the decoder's window.
    Decompression: "decompression", 12, 1024;
    /// Responses that are built in memory, until they are sent.
    Responses: "responses", 6, 1024;
    /// The fetch sessions of consumers.
    FetchSessions: "fetch-sessions", 4, 512;
    /// The sessions of share consumers.
    ShareSessions: "share-sessions", 1, 128;
    /// The jobs of share groups that are in flight or wait.
    ShareJobs: "share-jobs", 4, 1024;
    /// What followers have fetched, until it is appended.
    Replication: "replication", 4, 512;
    /// What mirrors have fetched, until it is appended.
    Mirrors: "mirrors", 4, 128;
    /// The journal's records on their way to the disk.
    Journal: "journal", 2, 64;
    /// The bodies of HTTP requests, on all listeners.
    HttpBodies: "http-bodies", 6, 128;
    /// The records of the REST proxy on their way to a broker.
    HttpWrites: "http-writes", 8, 256;
    /// The records that the REST proxy and the console read. Slow downloads cannot fail a write.
    HttpReads: "http-reads", 6, 128;
    /// Parsed schemas.
    Schemas: "schemas", 4, 384;
    /// The audit log's queue.
    Audit: "audit", 1, 64;
    /// What the node remembers of its clients: their list, and the metrics that they push.
    Clients: "clients", 1, 48;
    /// Copies that only save work: the tails of logs, and encoded metadata.
    Caches: "caches", 1, 16;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_grows_with_the_limit_between_its_bounds() {
        let mib = |limit: Option<u64>| Use::Mirrors.bytes(limit.map(|mib| mib * MIB)) >> 20;

        let sizes = [Some(1), Some(128), Some(320), Some(1 << 40), None].map(mib);

        assert_eq!(sizes, [4, 4, 10, 128, 128]);
    }
}
