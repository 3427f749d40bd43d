//! Apache Kafka as a test dependency: its jars, fetched once by Maven's ordinary client, and the Java commands that run
//! its broker and its tools. Starting and stopping a broker is in [`crate::server`].

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, OnceLock, PoisonError};

use anyhow::{Context, Result, bail};

use crate::server::{Kind, Options};
use crate::system::{self, JDK, Unavailable};

/// The version that Milena is compared with.
pub const VERSION: &str = "4.4.0";
/// The oldest version whose cluster a Milena broker is tested in.
pub const OLDEST_VERSION: &str = "3.9.1";

/// The directory for the oracle's jars. It may not exist yet.
#[must_use]
pub fn libs() -> PathBuf {
    crate::cache::dir().join(format!("kafka-{VERSION}")).join("libs")
}

/// Fetches the jars unless they are cached, and returns their directory.
///
/// # Errors
/// When Maven or Java is missing or the download fails.
pub fn ensure_jars() -> Result<PathBuf> {
    static ARCHIVED: OnceLock<Option<()>> = OnceLock::new();
    let libs = ensure(libs(), "oracle", &format!("kafka_2.13-{VERSION}.jar"))?;
    // The class archive only speeds up JVM startup, so a failure is ignored.
    ARCHIVED.get_or_init(|| archive_classes(&libs).ok());
    Ok(libs)
}

/// Fetches the jars of [`OLDEST_VERSION`] and returns their directory.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_oldest_jars() -> Result<PathBuf> {
    let libs = crate::cache::dir().join(format!("kafka-{OLDEST_VERSION}")).join("libs");
    ensure(libs, "oracle-3.9", &format!("kafka_2.13-{OLDEST_VERSION}.jar"))
}

/// Fetches the jars of Kafka 2.8, which can write the message formats 0 and 1, and returns their directory.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_legacy_jars() -> Result<PathBuf> {
    ensure(crate::cache::dir().join("kafka-2.8.2/libs"), "oracle-2.8", "kafka_2.13-2.8.2.jar")
}

/// Fetches the Kafka Streams jars, which applications also need, and returns their directory.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_app_jars() -> Result<PathBuf> {
    ensure(libs().with_file_name("apps"), "apps", &format!("kafka-streams-{VERSION}.jar"))
}

/// Fetches the jar with Kafka's `LocalTieredStorage`, and returns its directory.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_tiered_jars() -> Result<PathBuf> {
    ensure(libs().with_file_name("tiered"), "tiered", &format!("kafka-storage-{VERSION}-test-fixtures.jar"))
}

/// Fetches Kafka's metadata shell, and returns the directory of its jars.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_shell_jars() -> Result<PathBuf> {
    ensure(libs().with_file_name("shell"), "shell", &format!("kafka-shell-{VERSION}.jar"))
}

/// Fetches Kafka Connect and its file connectors, which have their own version, and returns their directory.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_connect_jars() -> Result<PathBuf> {
    ensure(libs().with_file_name("connect"), "connect", "connect-file-4.3.0.jar")
}

/// Fetches MirrorMaker 2, which has the version of Connect, and returns the directory of its jars.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_mirror_maker_jars() -> Result<PathBuf> {
    ensure(libs().with_file_name("mirror-maker"), "mirror-maker", "connect-mirror-4.3.0.jar")
}

/// Fetches Apache Avro's Java library, and returns the directory of its jars.
///
/// # Errors
/// As [`ensure_jars`].
pub fn ensure_avro_jars() -> Result<PathBuf> {
    ensure(crate::cache::dir().join("avro"), "avro", "avro-1.12.1.jar")
}

/// Copies the dependencies of a project in `compat/` to `libs` with Maven, unless the jar `one` is already there.
fn ensure(libs: PathBuf, project: &str, one: &str) -> Result<PathBuf> {
    system::need(JDK)?;
    // Concurrent steps would download into the same temporary directory.
    static MAVEN: Mutex<()> = Mutex::new(());
    let _maven = MAVEN.lock().unwrap_or_else(PoisonError::into_inner);
    if libs.join(one).exists() {
        return Ok(libs);
    }
    system::need("maven")?;
    let parent = libs.parent().context("the cache has no parent folder")?;
    std::fs::create_dir_all(parent)?;
    // Download under a temporary name, so that an interrupted download does not look complete.
    let partial = parent.join(format!("{project}.{}", std::process::id()));
    let pom = crate::cache::repository().join("compat").join(project).join("pom.xml");
    let mut maven = Command::new("mvn");
    maven
        .args(["-q", "-B", "-ntp", "-Dstyle.color=never", "-f"])
        .arg(&pom)
        .env("MAVEN_OPTS", format!("{} {}", QUICK.join(" "), std::env::var("MAVEN_OPTS").unwrap_or_default()))
        .args(["dependency:copy-dependencies", "-DincludeScope=runtime"])
        .arg(format!("-DoutputDirectory={}", partial.display()));
    system::run(&mut maven).context(Unavailable(one.to_owned()))?;
    if libs.exists() {
        std::fs::remove_dir_all(&libs)?;
    }
    std::fs::rename(&partial, &libs)?;
    Ok(libs)
}

/// Flags for fast JVM startup.
const QUICK: [&str; 3] = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"];

/// Path of the class data sharing (CDS) archive, which halves the startup time of a JVM that loads the same classes.
fn archive(libs: &Path) -> PathBuf {
    libs.with_file_name("classes.jsa")
}

/// Creates the archive from the classes that a broker loads between start and stop.
fn archive_classes(libs: &Path) -> Result<()> {
    let archive = archive(libs);
    if archive.exists() {
        return Ok(());
    }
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
