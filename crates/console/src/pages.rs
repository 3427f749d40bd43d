//! One file for each page or group of pages. The markup is in `templates/`.

pub(crate) mod acls;
pub(crate) mod broker;
pub(crate) mod clients;
pub(crate) mod configs;
pub(crate) mod dead_letters;
pub(crate) mod groups;
pub(crate) mod login;
pub(crate) mod messages;
pub(crate) mod mirrors;
pub(crate) mod overview;
pub(crate) mod partition;
pub(crate) mod produce;
pub(crate) mod quotas;
pub(crate) mod reassignments;
pub(crate) mod rebalance;
pub(crate) mod record;
pub(crate) mod reset;
pub(crate) mod schemas;
pub(crate) mod topic_changes;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod users;
