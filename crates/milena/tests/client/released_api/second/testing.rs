//! The additions to `milena::testing`.

use std::path::PathBuf;

use milena::testing::{Cluster, Options};

use crate::released_api::pin::*;

implements! {
    Cluster: [Send + Sync + Unpin];
}

fns! {
    Cluster::start(a: u16) -> Cluster;
    Cluster::options() -> Options;
    Cluster::bootstrap_servers(a: &Cluster) -> String;
    Cluster::address(a: &Cluster, b: i32) -> String;
    Cluster::data_dir(a: &Cluster, b: i32) -> PathBuf;
    Cluster::kill(a: &mut Cluster, b: i32);
    Cluster::stop(a: &mut Cluster, b: i32);
    Cluster::restart(a: &mut Cluster, b: i32);
    Cluster::restart_stopped(a: &mut Cluster);
    Options::start_cluster(a: Options, b: u16) -> Cluster;
}
