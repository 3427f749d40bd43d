//! Apache Kafka as a test dependency: its jars, and the Java commands that run its broker and its tools.
//! Starting and stopping a broker is in [`crate::server`].

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::server::{Kind, Options};
use crate::tool::Tool;

/// The version that Milena is compared with.
pub const VERSION: &str = "4.4.0";
/// The oldest version whose cluster a Milena broker is tested in.
pub const OLDEST_VERSION: &str = "3.9.1";

/// The directory of Kafka's jars.
///
/// # Errors
/// When they are not installed.
pub fn jars() -> Result<PathBuf> {
    Tool::Kafka.find()
}

/// Flags for fast JVM startup.
pub const QUICK: [&str; 3] = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"];

/// Path of the class data sharing (CDS) archive, which halves the startup time of a JVM that loads the same classes.
fn archive(libs: &Path) -> PathBuf {
    libs.with_file_name("classes.jsa")
}

/// Creates the class archive from the classes that a broker loads between start and stop.
///
/// # Errors
/// When the broker does not run, or the JVM writes no archive.
pub fn archive_classes(libs: &Path) -> Result<()> {
    let archive = archive(libs);
    let partial = archive.with_extension(format!("{}.jsa", std::process::id()));
    let flag = format!("-XX:ArchiveClassesAtExit={}", partial.display());
    let flags: Vec<&str> = QUICK.into_iter().chain([flag.as_str()]).collect();
    Options::new(Kind::Kafka(libs.to_owned())).production(512, &flags).start()?.stop()?;
    std::fs::rename(&partial, &archive)?;
    Ok(())
}

/// A `java` command with Kafka's jars on the class path and fast-startup flags. The caller appends the main class.
#[must_use]
pub fn java(libs: &Path, heap_mib: u32) -> Command {
    let mut command = Command::new("java");
    // An archive from a different JVM is silently ignored.
    command
        .arg(format!("-Xmx{heap_mib}m"))
        .args(QUICK)
        .arg(format!("-XX:SharedArchiveFile={}", archive(libs).display()))
        .arg("-Xlog:disable")
        .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=info")
        .arg("-Dorg.slf4j.simpleLogger.showDateTime=true")
        .arg("-cp")
        .arg(format!("{}/*", libs.display()));
    command
}

/// Formats the directories named in a `server.properties` file with this cluster id and further arguments.
///
/// # Errors
/// When the tool cannot be run or fails. The error includes its output.
pub fn format_storage(libs: &Path, config: &Path, cluster_id: &str, args: &[String]) -> Result<()> {
    let output = java(libs, 256)
        .args(["kafka.tools.StorageTool", "format", "-t", cluster_id, "-c"])
        .arg(config)
        .args(args)
        .output()
        .context("java cannot be run; install Java 17")?;
    if !output.status.success() {
        bail!("storage format failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
