//! Tiered storage (KIP-405): which segments are in the object store, and how they are copied, read and expired.
//!
//! | module | contents |
//! |---|---|
//! | [`tiering`], [`manager`], [`settings`] | starting and stopping all of it, and the choice of a store |
//! | [`segment`], [`catalog`] | the remote segments, as `__remote_log_metadata` records them |
//! | [`layout`] | the objects of a segment |
//! | [`lifecycle`], [`quota`] | copying, expiry, deletion and sweeping, and the limits on their rate |
//! | [`read`] | fetches and offset lookups from the store |
//! | [`lineage`], [`history`], [`stranded`] | which segments count after an unclean election, a truncation or a mirror's rejoin |
//! | [`backup`], `backup_writer`, `recovery_points` | the cluster's metadata and offsets in the bucket, and how far its records reach |
//! | [`ownership`], [`rehearsal`], [`rebuild`] | restores: which cluster may change a topic's objects, and segments without a catalog |
//! | [`relay`] | replication between racks through the store |
//! | [`metrics`], [`report`], [`verify`] | what an operator sees and checks |
//! | [`retry`], `document` | retries for commands; the format of Milena's own objects |

pub mod backup;
mod backup_writer;
pub mod catalog;
mod document;
pub mod history;
pub mod layout;
pub mod lifecycle;
pub mod lineage;
pub mod manager;
pub mod metrics;
pub mod ownership;
pub mod quota;
pub mod read;
pub mod rebuild;
mod recovery_points;
pub mod rehearsal;
pub mod relay;
pub mod report;
pub mod retry;
pub mod segment;
pub mod settings;
pub mod stranded;
pub mod tiering;
pub mod verify;
