//! `cargo xtask dist`: builds the archive, the Debian package and the wheel of each architecture in `target/archive`.

mod deb;
pub(crate) mod licenses;

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use milena_system_tests::cargo::in_repository;
use milena_system_tests::packages::{Arch, copy_contents, out_dir};
use milena_testkit::tool::Tool;
use milena_testkit::{cache, system};

use crate::setup;

/// Each shell, its file, and Debian's directory for that in `/usr/share`.
const COMPLETIONS: [(&str, &str, &str); 3] = [
    ("bash", "milena", "bash-completion/completions"),
    ("fish", "milena.fish", "fish/vendor_completions.d"),
    ("zsh", "_milena", "zsh/vendor-completions"),
];

/// Options of `cargo xtask dist`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Comma-separated architectures
    #[arg(long, value_delimiter = ',', default_value = "x86_64,aarch64")]
    arch: Vec<Arch>,
    /// Cargo's profile; `release` builds several times faster
    #[arg(long, default_value = "dist")]
    profile: String,
}

/// Builds the packages and prints the paths of all files.
pub(crate) fn run(args: &Args) -> Result<()> {
    for &arch in &args.arch {
        eprintln!("building for {}", arch.triple());
        setup::install(&arch.tools())?;
        build(arch, &args.profile)?;
        arch.files().iter().for_each(|file| println!("{0}\n{0}.sha256", out_dir().join(file).display()));
    }
    Ok(())
}

/// Builds the packages, each with a checksum.
pub(crate) fn build(arch: Arch, profile: &str) -> Result<()> {
    let staging = tempfile::Builder::new().prefix("milena-dist-").tempdir()?;
    let root = staging.path().join(arch.folder());
    fs::create_dir_all(root.join("completions"))?;
    let milena = arch.launcher(&root.join("milena"), staging.path())?;
    let licenses = licenses::collect(arch.triple())?;
    for dir in [&root, &cache::repository().join("python/milena")] {
        fs::write(dir.join(licenses::FILE), &licenses)?;
    }
    build_wheel(arch, profile)?;

    fs::copy(arch.binary(profile), root.join("milena"))?;
    copy_contents(&root)?;
    system::run(Command::new(&milena).arg("man").arg(root.join("man/man1")))?;
    for (shell, file, _) in COMPLETIONS {
        let script = system::output(Command::new(&milena).args(["completion", shell]))?;
        fs::write(root.join("completions").join(file), script + "\n")?;
    }
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", "--mode=go=rX", "--sort=name", "-czf"]).arg(out_dir().join(arch.archive()));
    system::run(tar.arg(arch.folder()).current_dir(&staging))?;
    deb::build(arch, &root, &out_dir().join(arch.deb()))?;
    for file in arch.files() {
        let line = system::output(Command::new("sha256sum").arg(&file).current_dir(out_dir()))?;
        fs::write(out_dir().join(file + ".sha256"), line + "\n")?;
    }
    Ok(())
}

/// Compiles the binary. Maturin fails if it needs a later glibc, or another shared library.
fn build_wheel(arch: Arch, profile: &str) -> Result<()> {
    let bin = Tool::Maturin.find()?.join("bin");
    let options =
        ["build", "--zig", "--compatibility", "manylinux_2_28", "--auditwheel", "check", "--profile", profile];
    let mut maturin = in_repository(Command::new(bin.join("maturin")), &options);
    maturin.args(["--target", arch.triple(), "--out"]).arg(out_dir());
    // Line tables would be four fifths of the binary. The symbols stay, for backtraces.
    maturin.env("CARGO_PROFILE_DIST_DEBUG", "false");
    system::run(
        maturin
            .stderr(Stdio::inherit())
            .env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").context("PATH")?)),
    )
}
