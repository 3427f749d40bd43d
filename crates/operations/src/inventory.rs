//! The kinds of state that a cluster has, and what a mirror and a restore do with each.
//!
//! Each carries a kind, or names it in its plan whenever the source has any. A test fails for a metadata record or a config
//! resource that no row claims, and another generates `docs/reference/cluster-state.md` from the rows.

use Transfer::{Carried, Named, Own};

/// A kind of state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "each has its row in `TABLE`")]
pub enum Kind {
    Topics,
    TopicConfigs,
    Policies,
    Acls,
    Users,
    DelegationTokens,
    Quotas,
    GroupConfigs,
    GroupOffsets,
    ShareState,
    Schemas,
    ProducerIds,
    TransactionalIds,
    BrokerConfigs,
    ClientMetrics,
    Mirrors,
    Nodes,
}

/// What a mirror or a restore does with a kind of state. The text is for the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transfer {
    /// It reaches the new cluster, within the limits of the text.
    Carried(&'static str),
    /// It stays behind, and the plan says so whenever the source has any. The text is the remedy.
    Named(&'static str),
    /// It describes the cluster's own nodes, so every cluster has its own.
    Own,
}

/// Where a cluster keeps a kind of state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Storage {
    /// Metadata records, by Kafka's names without `Record`.
    pub records: &'static [&'static str],
    /// Config resources, by Kafka's names.
    pub resources: &'static [&'static str],
    /// Topics that the cluster itself writes.
    pub topics: &'static [&'static str],
}

/// A row of [`TABLE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// What it is about.
    pub kind: Kind,
    /// The name in plans and in the manual.
    pub name: &'static str,
    /// Where it is kept.
    pub storage: Storage,
    /// What a mirror does with it.
    pub mirror: Transfer,
    /// What a restore does with it.
    pub restore: Transfer,
}

const NOWHERE: Storage = Storage { records: &[], resources: &[], topics: &[] };

const fn records(records: &'static [&'static str]) -> Storage {
    Storage { records, ..NOWHERE }
}

const fn configs(resources: &'static [&'static str]) -> Storage {
    Storage { records: &["Config"], resources, ..NOWHERE }
}

const fn topics(topics: &'static [&'static str]) -> Storage {
    Storage { topics, ..NOWHERE }
}

/// One row for each [`Kind`], in its order.
pub const TABLE: &[Row] = &[
    Row {
        kind: Kind::Topics,
        name: "topics",
        storage: Storage { topics: &["__remote_log_metadata"], ..records(&["Topic", "Partition", "RemoveTopic"]) },
        mirror: Carried("the selected ones, with their records at the same offsets"),
        restore: Carried("tiered ones with their records; the others are created empty, and named"),
    },
    Row {
        kind: Kind::TopicConfigs,
        name: "topic configs",
        storage: configs(&["TOPIC"]),
        mirror: Carried("those that decide which records a topic takes and keeps; the others are named"),
        restore: Carried("all that the new cluster accepts; the others are named"),
    },
    Row {
        kind: Kind::Policies,
        name: "policies",
        storage: configs(&["BROKER"]),
        mirror: Named("set them with `milena config set broker default`"),
        restore: Named("set them with `milena config set broker default`"),
    },
    Row {
        kind: Kind::Acls,
        name: "ACLs",
        storage: records(&["AccessControlEntry", "RemoveAccessControlEntry"]),
        mirror: Carried("with `--acls`, except those on the cluster; the others are named"),
        restore: Carried("if the new cluster has an authorizer"),
    },
    Row {
        kind: Kind::Users,
        name: "SCRAM users",
        storage: records(&["UserScramCredential", "RemoveUserScramCredential"]),
        mirror: Named("create them with their passwords"),
        restore: Named("create them with their passwords"),
    },
    Row {
        kind: Kind::DelegationTokens,
        name: "delegation tokens",
        storage: records(&["DelegationToken", "RemoveDelegationToken"]),
        mirror: Named("their owners must request new ones"),
        restore: Named("their owners must request new ones"),
    },
    Row {
        kind: Kind::Quotas,
        name: "quotas",
        storage: records(&["ClientQuota"]),
        mirror: Named("set them with `milena quota set`"),
        restore: Carried("all that the new cluster accepts"),
    },
    Row {
        kind: Kind::GroupConfigs,
        name: "group configs",
        storage: configs(&["GROUP"]),
        mirror: Carried("those of the selected groups, if the login may read them"),
        restore: Carried("all that the new cluster accepts"),
    },
    Row {
        kind: Kind::GroupOffsets,
        name: "group offsets",
        storage: topics(&["__consumer_offsets"]),
        mirror: Carried("those of the selected groups in copied topics; members join again"),
        restore: Carried("those in tiered topics; members join again"),
    },
    Row {
        kind: Kind::ShareState,
        name: "share state",
        storage: topics(&["__share_group_state"]),
        mirror: Carried("the start offsets; later records are delivered again, also acknowledged ones"),
        restore: Carried("the start offsets in tiered topics; later records are delivered again"),
    },
    Row {
        kind: Kind::Schemas,
        name: "schemas and their ids",
        storage: topics(&["_schemas"]),
        mirror: Carried("if the topic `_schemas` is selected; otherwise they are named"),
        restore: Carried("as of the backup; the next 1,000 ids are skipped"),
    },
    Row {
        kind: Kind::ProducerIds,
        name: "producer ids",
        storage: records(&["ProducerIds"]),
        mirror: Carried("in the records; new producers get ids beyond the source's"),
        restore: Carried("in the records; new producers get ids beyond the old cluster's"),
    },
    Row {
        kind: Kind::TransactionalIds,
        name: "transactional ids",
        storage: topics(&["__transaction_state"]),
        mirror: Named("restart their producers; open transactions are aborted"),
        restore: Named("restart their producers; open transactions are aborted"),
    },
    Row {
        kind: Kind::BrokerConfigs,
        name: "broker configs",
        storage: configs(&["BROKER"]),
        mirror: Named("set those that apply with `milena config set`"),
        restore: Named("set those that apply with `milena config set`"),
    },
    Row {
        kind: Kind::ClientMetrics,
        name: "client metrics subscriptions",
        storage: configs(&["CLIENT_METRICS"]),
        mirror: Named("create them again"),
        restore: Named("create them again"),
    },
    Row {
        kind: Kind::Mirrors,
        name: "mirrors",
        storage: configs(&["BROKER", "TOPIC"]),
        mirror: Named("create them again, and rejoin their topics"),
        restore: Named("create them again, and rejoin their topics"),
    },
    Row {
        kind: Kind::Nodes,
        name: "nodes, replicas, feature levels and log levels",
        storage: Storage {
            records: &[
                "RegisterBroker",
                "UnregisterBroker",
                "FenceBroker",
                "UnfenceBroker",
                "BrokerRegistrationChange",
                "RegisterController",
                "UnregisterController",
                "PartitionChange",
                "ClearElr",
                "FeatureLevel",
                "ZkMigrationState",
                "BeginTransaction",
                "EndTransaction",
                "AbortTransaction",
                "NoOp",
            ],
            resources: &["BROKER_LOGGER"],
            topics: &[],
        },
        mirror: Own,
        restore: Own,
    },
];

impl Kind {
    /// This state's row of [`TABLE`].
    pub const fn row(self) -> &'static Row {
        &TABLE[self as usize]
    }
}

impl Transfer {
    /// What the operator must do, if the state stays behind.
    pub const fn remedy(self) -> Option<&'static str> {
        match self {
            Named(remedy) => Some(remedy),
            Carried(_) | Own => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_are_in_the_order_of_their_kinds() {
        assert!(TABLE.iter().all(|row| row.kind.row() == row));
        assert_eq!(TABLE.last().map(|row| row.kind), Some(Kind::Nodes));
    }
}
