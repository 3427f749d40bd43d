//! The steps that test TLS, SASL, ACLs and quotas on running servers.

use anyhow::Result;
use milena_system_tests::cluster::{Implementations, secured};
use milena_system_tests::security::clients::{self, Client};
use milena_system_tests::security::{Suite, cases};
use milena_testkit::differential::runner;
use milena_testkit::system;

use super::{Level, Outcome, Settings};

/// The recorded security cases, and real clients over SASL_SSL and mutual TLS.
pub(super) fn single_node(settings: &Settings) -> Result<Outcome> {
    system::need(system::JDK)?;
    Suite::install()?;
    let suite = Suite::new(settings.milena())?;
    let results = cases::run(&suite, &[])?;
    println!("          security: {}", runner::summary(&results));
    let failures: Vec<_> = results.iter().filter(|result| result.is_bad()).map(ToString::to_string).collect();
    let mut outcome = Outcome { passed: results.len() - failures.len(), failures, ..Outcome::default() };
    for name in if settings.level == Level::Quick { &clients::NAMES[..2] } else { &clients::NAMES } {
        match Client::install(name).and_then(|client| client.check(&suite)) {
            Ok(runs) => outcome.passed += runs,
            Err(error) if error.is::<system::Unavailable>() => outcome.skipped.push(format!("{name}: {error:#}")),
            Err(error) => outcome.failures.push(format!("{name}: {error:#}")),
        }
    }
    Ok(outcome)
}

/// Secured clusters of Kafka and Milena nodes.
pub(super) fn cluster(settings: &Settings) -> Result<Outcome> {
    Suite::install()?;
    let kinds = Implementations::new(settings.binary.clone(), false)?;
    secured::VARIANTS.iter().try_for_each(|variant| secured::run(&kinds, variant))?;
    Ok(Outcome::passed(secured::VARIANTS.len()))
}
