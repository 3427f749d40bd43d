//! The released API of `milena::testing`.

use std::fmt::Debug;
use std::path::PathBuf;

use milena::testing::{Broker, Options};

use super::pin::*;

implements! {
    Broker: [Send + Sync + Unpin];
    Options: [AutoTraits + Debug + Default];
}

fns! {
    Broker::start() -> Broker;
    Broker::options() -> Options;
    Broker::bootstrap_servers(a: &Broker) -> String;
    Broker::data_dir(a: &Broker) -> PathBuf;
    Broker::stop(a: &mut Broker);
    Broker::start_again(a: &mut Broker);
    Options::feature(a: Options, b: &str, c: i16) -> Options;
    Options::set(a: Options, b: &str, c: &str) -> Options;
    Options::in_memory(a: Options) -> Options;
    Options::start(a: Options) -> Broker;
}
