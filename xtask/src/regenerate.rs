//! `cargo xtask regenerate`: runs the tests of the generated files, and has them write what they would compare.

use anyhow::Result;
use milena_system_tests::cargo::cargo;
use milena_testkit::generated;

use crate::test::show;

/// Filters for the tests of the files that come from the code. The first file is compiled into the binary that the others run.
const FROM_CODE: [&str; 5] = [
    "the_effective_keys_are_those_that_the_code_reads",
    "the_reference_has_",
    "the_cli_page_shows_",
    "the_compatibility_page_lists_",
    "transcripts_are_current",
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
    let run = |arguments: &[&str]| show(cargo(arguments).env(generated::SWITCH, "1"));
    if args.kafka {
        for command in FROM_KAFKA {
            run(&Vec::from_iter(command.split(' ')))?;
        }
    } else {
        // The binary of the system tests takes only one filter.
        for filter in FROM_CODE {
            run(&["test", "--workspace", "--tests", "--quiet", "--", filter])?;
        }
    }
    Ok(())
}
