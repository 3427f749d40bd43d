//! `cargo xtask regenerate`: runs the tests of the generated files, and has them write what they would compare.

use anyhow::Result;
use milena_system_tests::cargo::cargo;
use milena_testkit::generated;

use crate::test::show;

/// The tests of the files that come from the code. The file of the first run is compiled into the binary of the second.
const FROM_CODE: [&str; 2] = [
    "test --workspace --tests --no-fail-fast --quiet -- the_effective_keys_are_those_that_the_code_reads",
    "test --workspace --tests --no-fail-fast --quiet -- the_reference_has_ the_cli_page_shows_ the_compatibility_page_lists_ \
     transcripts_are_current",
];

/// The tests that record Apache Kafka, and Avro's Java library.
const FROM_KAFKA: [&str; 3] = [
    "xtask test --only requests/recording,tiered/compared-recording,files/aliases-recording,\
     files/group-tools-recording,files/outage-tools-recording,files/corrupt-files",
    "xtask test -p node same_permission_matrix -- --ignored",
    "xtask test -p schema apache_avro -- --ignored",
];

/// Options of `cargo xtask regenerate`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Record a live Apache Kafka instead. It needs the tools of `cargo xtask setup --full compatibility`
    #[arg(long)]
    kafka: bool,
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let commands = if args.kafka { &FROM_KAFKA[..] } else { &FROM_CODE };
    for command in commands {
        show(cargo(&Vec::from_iter(command.split(' '))).env(generated::SWITCH, "1"))?;
    }
    Ok(())
}
