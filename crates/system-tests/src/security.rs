//! Black-box tests of TLS, SASL, ACLs and quotas.

pub(crate) mod admin;
mod cases;
mod clients;
pub mod connection;
pub mod fixtures;
mod java;
pub(crate) mod jwt;
mod local_cluster;
mod node;
pub(crate) mod responses;
pub mod sasl;

use std::path::PathBuf;

use anyhow::{Context, Result};
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool::{GoClient, Java, Kafka, Kcat, NodeSecure, OpenSsl, PythonPackages};
use milena_testkit::{cache, oracle};

use crate::Part::{Clusters, Compatibility, Default};
use crate::Test;
use crate::cluster::{Implementations, secured};
use crate::storage::binary;
use clients::Client;
use fixtures::Fixtures;
use java::JavaClient;

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = vec![
        Test::new("security/cases/plaintext", Default, &[], |it| cases::run_needing(it, Needs::Nothing)),
        Test::new("security/cases/keys", Default, &[OpenSsl], |it| cases::run_needing(it, Needs::Keys)),
        Test::new("security/cases/java", Default, &[OpenSsl, Kafka, Kcat], |it| cases::run_needing(it, Needs::Java)),
    ];

    for (name, part, tool, client) in [
        ("java", Default, Java, Client::Java),
        ("python", Default, PythonPackages, Client::Python),
        ("go", Compatibility, GoClient, Client::Go),
        ("node", Compatibility, NodeSecure, Client::Node),
    ] {
        tests.push(Test::new(format!("security/clients/{name}"), part, &[OpenSsl, Kafka, tool], move |milena| {
            client.check(&Suite::new(milena, Needs::Java)?)
        }));
    }

    for variant in secured::VARIANTS {
        tests.push(Test::new(format!("cluster/{variant}"), Clusters, &[OpenSsl, Kafka], |milena| {
            secured::run(&Implementations::new(binary(milena)?.to_owned(), false)?, variant)
        }));
    }
    tests
}

/// `cargo xtask security`: runs the recorded cases whose ids begin with one of `only`, or all.
pub fn run(binary: PathBuf, only: &[String]) -> Result<()> {
    cases::run_by_id(&Options::new(Kind::Milena(binary)), only)
}

/// What a case needs besides a node. Each includes the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Needs {
    Nothing,
    /// The keys and certificates that OpenSSL creates.
    Keys,
    /// Java's key stores, and real clients.
    Java,
}

/// Everything that the cases and the clients share.
struct Suite {
    options: Options,
    fixtures: Fixtures,
    java: Option<JavaClient>,
}

impl Suite {
    fn new(options: &Options, needs: Needs) -> Result<Self> {
        let fixtures = if needs == Needs::Nothing { Fixtures::without_keys()? } else { Fixtures::create()? };
        let mut java = None;
        if needs == Needs::Java {
            fixtures.add_java_stores()?;
            java = Some(JavaClient::start(&oracle::jars()?, fixtures.dir())?);
        }
        Ok(Self { options: options.clone(), fixtures, java })
    }

    fn java(&self) -> Result<&JavaClient> {
        self.java.as_ref().context("the suite runs without Java")
    }
}

/// The path of a file in `crates/system-tests/data/security`.
fn data(name: &str) -> PathBuf {
    cache::repository().join("crates/system-tests/data/security").join(name)
}
