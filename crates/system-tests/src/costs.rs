//! Counts what a request costs the server.

mod growth;
mod instructions;
mod syscalls;
mod turns;

use milena_testkit::tool::Tool::{Strace, Valgrind};

use crate::packages::Arch;
use crate::{Build, Part, Test};

pub(crate) fn tests() -> Vec<Test> {
    let count = |name, build: Build| {
        Test::new(name, Part::Packages, &[Valgrind], move |_| instructions::check(build.binary())).on(build)
    };
    vec![
        Test::new("syscalls", Part::Default, &[Strace], syscalls::run),
        count("instructions", Build::Release),
        count("dist-counts", Build::Packages(Arch::HOST)),
        Test::new("growth/cases", Part::Default, &[], growth::check_cases),
        Test::new("growth/counts", Part::Packages, &[Valgrind], |_| growth::check_counts(Build::Release.binary()))
            .on(Build::Release),
    ]
}
