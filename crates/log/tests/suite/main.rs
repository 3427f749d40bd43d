//! The integration tests, in one binary because each binary costs link time.

mod basics;
mod common;
mod compaction;
mod damage;
mod directory;
mod follower;
mod journal;
mod legacy;
mod missing;
mod model;
mod prepare;
mod producers;
mod repair;
mod resume;
mod retention;
mod tail_cache;
mod tiered;
mod timestamps;
mod transactions;
mod verify;
