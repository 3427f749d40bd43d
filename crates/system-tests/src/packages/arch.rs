//! The architectures of a release, the names of their files, and how their binaries run here.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use milena_testkit::tool::Tool;

use crate::cargo::target_dir;
use crate::system;

/// The version of all packages.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A processor architecture of Linux.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Arch {
    /// Intel and AMD
    #[value(name = "x86_64")]
    X86_64,
    /// Arm
    Aarch64,
}

impl Arch {
    /// That of this machine.
    pub const HOST: Self = if cfg!(target_arch = "aarch64") { Self::Aarch64 } else { Self::X86_64 };

    /// As `uname -m` prints it.
    pub fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    /// Debian's name.
    pub fn debian(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    /// Rust's target.
    pub fn triple(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64-unknown-linux-gnu",
            Self::Aarch64 => "aarch64-unknown-linux-gnu",
        }
    }

    /// The tools that build its packages and run their binary.
    pub fn tools(self) -> Vec<Tool> {
        let mut tools = vec![Tool::Dpkg, Tool::Maturin, Tool::RustTarget(self.triple()), self.glibc()];
        tools.extend((self != Self::HOST).then_some(Tool::Qemu));
        tools
    }

    fn glibc(self) -> Tool {
        match self {
            Self::X86_64 => Tool::GlibcX86,
            Self::Aarch64 => Tool::GlibcArm,
        }
    }

    /// The binary that all its packages have.
    pub fn binary(self, profile: &str) -> PathBuf {
        target_dir().join(self.triple()).join(if profile == "dev" { "debug" } else { profile }).join("milena")
    }

    /// The only top-level directory in the archive.
    pub fn folder(self) -> String {
        format!("milena-{VERSION}-{}", self.triple())
    }

    /// The file name of the archive.
    pub fn archive(self) -> String {
        self.folder() + ".tar.gz"
    }

    /// The file name of the Debian package.
    pub fn deb(self) -> String {
        format!("milena_{VERSION}_{}.deb", self.debian())
    }

    pub(super) fn platform_tag(self) -> String {
        format!("manylinux_2_28_{}", self.name())
    }

    pub(super) fn wheel(self) -> String {
        format!("milena-{VERSION}-py3-none-{}.whl", self.platform_tag())
    }

    /// The file names of all packages.
    pub fn files(self) -> [String; 3] {
        [self.archive(), self.deb(), self.wheel()]
    }

    /// Writes a script to `dir` that runs a binary with glibc 2.28, under qemu-user if the architecture is foreign.
    pub fn launcher(self, binary: &Path, dir: &Path) -> Result<PathBuf> {
        let loader = match self {
            Self::X86_64 => "ld-linux-x86-64.so.2",
            Self::Aarch64 => "ld-linux-aarch64.so.1",
        };
        let prefix = self.glibc().find()?;
        let quote = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
        let libs = quote(&prefix.join(format!("{}-conda-linux-gnu/sysroot/lib64", self.name())));
        let mut line = format!("{libs}/{loader} --library-path {libs} {}", quote(binary));
        if self != Self::HOST {
            // The default Arm model emulates pointer authentication, which is slow. This one is a Graviton2.
            let cpu = if self == Self::Aarch64 { "neoverse-n1" } else { "max" };
            line = format!("qemu-{} -cpu {cpu} {line}", self.name());
        }
        let text = dir.join("launcher.txt");
        std::fs::write(&text, format!("#!/bin/sh\nexec {line} \"$@\"\n"))?;
        // Another thread's child may inherit a file that this process writes, and it cannot be run meanwhile.
        let script = dir.join("launcher");
        system::run(Command::new("install").arg(text).arg(&script))?;
        Ok(script)
    }
}
