//! The black-box tests of `crates/system-tests`. They run from here, because Cargo builds a binary only for the tests of
//! its own package.

fn main() -> std::process::ExitCode {
    milena_system_tests::harness::main(env!("CARGO_BIN_EXE_milena").as_ref())
}
