//! The programs, libraries and rights that tests need besides Rust. A test only looks them up; `cargo xtask setup`
//! installs them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fmt, fs};

use anyhow::{Result, ensure};

use crate::{cache, system};

/// The file that marks a complete installation in the cache. It holds the [`Tool::recipe`].
const STAMP: &str = ".installed";

/// Something that a test needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the table in `describe` names each")]
pub enum Tool {
    Actionlint,
    Avro,
    Azurite,
    CargoDeny,
    CgroupV1,
    Chromium,
    Clippy,
    Connect,
    ConsoleLinters,
    Curl,
    Debootstrap,
    Dpkg,
    Git,
    GlibcArm,
    GlibcX86,
    Go,
    GoApplication,
    GoClient,
    GoExample,
    GssapiForKcat,
    Helm,
    Iproute2,
    Java,
    JavaApplication,
    Junit,
    Kafka,
    Kafka2,
    Kafka3,
    KafkaPython,
    KafkaShell,
    KafkaTiered,
    Kcat,
    Kerberos,
    Kubernetes,
    Librdkafka,
    LoopDisks,
    Maturin,
    Maven,
    MdBook,
    Minio,
    MirrorMaker,
    Nextest,
    Nginx,
    Node,
    NodeClient,
    NodeExample,
    NodeRegistry,
    NodeSecure,
    OidcProvider,
    OpenSsl,
    Prometheus,
    Python,
    PythonPackages,
    Qemu,
    Root,
    Roots,
    Rustfmt,
    RustTarget(&'static str),
    ShellCheck,
    Strace,
    Streams,
    SyslogNg,
    Tar,
    UserNamespaces,
    Valgrind,
}

/// Where a tool comes from.
#[derive(Debug, Clone, Copy)]
pub enum Source {
    /// Debian's packages, and a shell command that succeeds if the system has the tool.
    System(&'static str, &'static str),
    /// A component of the Rust toolchain.
    Component(&'static str),
    /// Rust's standard library for a target.
    Target(&'static str),
    /// A directory of the cache, and what fills it.
    Cache(&'static str, Installer),
    /// A right of the user, which cannot be installed, and a shell command that uses it.
    Right(&'static str),
}

/// What fills a directory of the cache. Paths begin at the repository's root.
#[derive(Debug, Clone, Copy)]
pub enum Installer {
    /// Packages of conda-forge. Their programs are in `bin`.
    Conda(&'static str),
    /// The dependencies of a Go module. They go to Go's own cache.
    GoModules(&'static str),
    /// The jars that a Maven project depends on.
    Jars(&'static str),
    /// All that `mvn compile` needs in a project. It goes to Maven's own cache.
    MavenBuild(&'static str),
    /// All that `mvn test` needs in a project. It goes to Maven's own cache.
    MavenTests(&'static str),
    /// One npm package.
    NpmPackage(&'static str),
    /// The locked packages of an npm project.
    NpmProject(&'static str),
    /// A virtual environment with these packages.
    Pip(&'static str),
    /// A script that runs debootstrap. It gets the directory as its argument.
    Debootstrap(&'static str),
}

const PYTHON_PACKAGES: &str = "aiokafka==0.15.0 confluent-kafka[avro,json,protobuf]==2.16.2 mypy==2.5.0 \
    pytest-xdist==3.9.0 ruff==0.17.8 types-protobuf==7.37.0.20261227";
const KUBERNETES_PACKAGES: &str =
    "coredns=1.8.4 etcd=3.4.16 kubernetes-client=1.34.3 kubernetes-node=1.34.3 kubernetes-server=1.34.3";

impl Tool {
    /// The name and the source.
    fn describe(self) -> (&'static str, Source) {
        use Installer::{Conda, Debootstrap, GoModules, Jars, MavenBuild, MavenTests, NpmPackage, NpmProject, Pip};
        use Source::{Cache, Component, Right, System, Target};

        match self {
            Self::Actionlint => ("actionlint", Cache("actionlint", Conda("actionlint=1.7.12"))),
            Self::Avro => ("Apache Avro", Cache("avro", Jars("compat/avro"))),
            Self::Azurite => ("Azurite", Cache("azurite", NpmPackage("azurite@3.35.0"))),
            Self::CargoDeny => ("cargo-deny", Cache("cargo-deny", Conda("cargo-deny=0.19.0"))),
            Self::CgroupV1 => ("the controllers of cgroup v1", Right("test -w /sys/fs/cgroup/memory/tasks")),
            Self::Chromium => ("Chromium", System("chromium-driver", "command -v chromedriver")),
            Self::Clippy => ("Clippy", Component("clippy")),
            Self::Connect => ("Kafka Connect", Cache("kafka-4.4.0/connect", Jars("compat/connect"))),
            Self::ConsoleLinters => ("ESLint and TypeScript", Cache("console", NpmProject("crates/console"))),
            Self::Curl => ("curl", System("curl", "command -v curl")),
            Self::Debootstrap => (
                "debootstrap",
                System("debootstrap dpkg-dev", "command -v debootstrap && command -v dpkg-scanpackages"),
            ),
            Self::Dpkg => ("dpkg", System("dpkg", "command -v dpkg-deb")),
            Self::Git => ("git", System("git", "command -v git")),
            Self::GlibcArm => ("glibc 2.28 for Arm", Cache("glibc-arm", Conda("sysroot_linux-aarch64=2.28"))),
            Self::GlibcX86 => ("glibc 2.28 for x86-64", Cache("glibc-x86", Conda("sysroot_linux-64=2.28"))),
            Self::GoApplication => {
                ("the Go application's modules", Cache("go-application", GoModules("examples/first-application/go")))
            }
            Self::GoClient => ("the Go clients", Cache("go", GoModules("compat/go"))),
            Self::GoExample => ("the Go example's modules", Cache("go-example", GoModules("examples/go"))),
            Self::Go => ("Go", System("golang-go", "command -v go")),
            Self::GssapiForKcat => {
                ("Cyrus SASL's GSSAPI", System("libsasl2-modules-gssapi-mit", "ls /usr/lib/*/sasl2/libgssapiv2.so"))
            }
            Self::Helm => ("Helm", Cache("helm", Conda("kubernetes-helm=4.2.0"))),
            Self::Iproute2 => ("iproute2", System("iproute2", "command -v ip")),
            Self::Java => ("Java", System("openjdk-17-jdk-headless", "command -v javac")),
            Self::JavaApplication => (
                "the Java application's jars",
                Cache("java-application", MavenBuild("examples/first-application/java")),
            ),
            Self::Junit => ("JUnit", Cache("junit", MavenTests("examples/junit"))),
            Self::Kafka => ("Apache Kafka", Cache("kafka-4.4.0/libs", Jars("compat/oracle"))),
            Self::Kafka2 => ("Apache Kafka 2.8", Cache("kafka-2.8.2/libs", Jars("compat/oracle-2.8"))),
            Self::Kafka3 => ("Apache Kafka 3.9", Cache("kafka-3.9.1/libs", Jars("compat/oracle-3.9"))),
            Self::KafkaPython => ("kafka-python", Cache("kafka-python", Pip("kafka-python==3.0.12"))),
            Self::KafkaShell => ("Kafka's metadata shell", Cache("kafka-4.4.0/shell", Jars("compat/shell"))),
            Self::KafkaTiered => ("Kafka's LocalTieredStorage", Cache("kafka-4.4.0/tiered", Jars("compat/tiered"))),
            Self::Kcat => ("kcat", System("kcat", "command -v kcat")),
            Self::Kerberos => {
                ("MIT Kerberos", System("krb5-admin-server krb5-kdc krb5-user", "command -v kadmin.local"))
            }
            Self::Kubernetes => ("Kubernetes", Cache("kubernetes", Conda(KUBERNETES_PACKAGES))),
            Self::Librdkafka => ("librdkafka", System("librdkafka-dev", "test -f /usr/include/librdkafka/rdkafka.h")),
            Self::LoopDisks => {
                ("ext4 and XFS", System("e2fsprogs xfsprogs", "command -v mkfs.ext4 && command -v mkfs.xfs"))
            }
            // Zig compiles the C libraries for any architecture, and links against the symbols of an old glibc.
            Self::Maturin => ("maturin and Zig", Cache("maturin", Pip("maturin==1.17.3 ziglang==0.15.2"))),
            Self::Maven => ("Maven", System("maven", "command -v mvn")),
            Self::MdBook => ("mdBook", Cache("mdbook", Conda("mdbook=0.5.2"))),
            Self::Minio => ("MinIO", Cache("minio-2025.01.20", Conda("minio-server=2025.01.20"))),
            Self::MirrorMaker => ("MirrorMaker 2", Cache("kafka-4.4.0/mirror-maker", Jars("compat/mirror-maker"))),
            Self::Nextest => ("cargo-nextest", Cache("nextest", Conda("cargo-nextest=0.9.132"))),
            Self::Nginx => ("nginx", System("nginx", "command -v nginx")),
            Self::Node => ("Node.js", System("npm", "command -v npm")),
            Self::NodeClient => ("KafkaJS", Cache("node", NpmProject("compat/node"))),
            Self::NodeExample => ("the Node.js example's packages", Cache("nodejs", NpmProject("examples/nodejs"))),
            Self::NodeRegistry => ("Node.js registry clients", Cache("registry", NpmProject("compat/registry"))),
            Self::NodeSecure => ("KafkaJS and ESLint", Cache("security", NpmProject("compat/security"))),
            // The last major version for Debian's Node.js.
            Self::OidcProvider => ("oidc-provider", Cache("oidc-provider", NpmPackage("oidc-provider@8.8.1"))),
            Self::OpenSsl => ("OpenSSL", System("openssl", "command -v openssl")),
            Self::Prometheus => ("Prometheus", System("prometheus", "command -v promtool")),
            Self::Python => ("Python", System("python3-venv", "python3 -c 'import ensurepip'")),
            Self::PythonPackages => ("Python's clients and linters", Cache("venv", Pip(PYTHON_PACKAGES))),
            Self::Qemu => ("qemu-user", System("qemu-user", "command -v qemu-aarch64")),
            Self::Root => ("root", Right("test $(id -u) = 0")),
            Self::Roots => {
                ("Debian with Docker and systemd", Cache("roots", Debootstrap("crates/system-tests/sandbox/roots")))
            }
            Self::Rustfmt => ("rustfmt", Component("rustfmt")),
            Self::RustTarget(target) => (target, Target(target)),
            Self::ShellCheck => ("ShellCheck", Cache("shellcheck", Conda("shellcheck=0.11.0"))),
            Self::Strace => ("strace", System("strace", "command -v strace")),
            Self::Streams => ("Kafka Streams", Cache("kafka-4.4.0/apps", Jars("compat/apps"))),
            Self::SyslogNg => {
                ("syslog-ng", System("syslog-ng-core syslog-ng-mod-http", "syslog-ng --module-registry | grep -w http"))
            }
            Self::Tar => ("tar", System("gzip tar", "command -v tar && command -v gzip")),
            Self::UserNamespaces => ("user namespaces", Right("unshare -Urm mount -t tmpfs tmpfs /tmp")),
            Self::Valgrind => ("Valgrind", System("valgrind", "command -v valgrind")),
        }
    }

    /// Where it comes from.
    #[must_use]
    pub fn source(self) -> Source {
        self.describe().1
    }

    /// Whether this machine has it. In the cache, it must also have the pinned version.
    #[must_use]
    pub fn is_present(self) -> bool {
        match self.source() {
            Source::System(_, probe) | Source::Right(probe) => succeeds(probe),
            Source::Component("clippy") => succeeds("clippy-driver --version"),
            Source::Component(program) => succeeds(&format!("{program} --version")),
            Source::Target(target) => {
                succeeds(&format!("test -d \"$(rustc --print target-libdir --target {target})\""))
            }
            Source::Cache(..) => fs::read_to_string(self.dir().join(STAMP)).is_ok_and(|stamp| stamp == self.recipe()),
        }
    }

    /// Checks that this machine has it.
    ///
    /// # Errors
    /// When it is missing.
    pub fn require(self) -> Result<()> {
        match self.source() {
            Source::Right(probe) => ensure!(self.is_present(), "this needs {self}, but `{probe}` fails"),
            _ => ensure!(self.is_present(), "this needs {self}; run `cargo xtask setup`, or else `setup --full`"),
        }
        Ok(())
    }

    /// The directory of a tool in the cache.
    ///
    /// # Errors
    /// When it is not installed.
    pub fn find(self) -> Result<PathBuf> {
        self.require().map(|()| self.dir())
    }

    /// As [`Self::find`], but the directory may not exist.
    ///
    /// # Panics
    /// For a tool that is not kept in the cache.
    #[must_use]
    pub fn dir(self) -> PathBuf {
        let Source::Cache(name, _) = self.source() else { panic!("{self} is not kept in the cache") };
        cache::dir().join(name)
    }

    /// Records that [`Self::dir`] is complete.
    ///
    /// # Errors
    /// When the cache cannot be written.
    pub fn mark_installed(self) -> Result<()> {
        fs::create_dir_all(self.dir())?;
        Ok(fs::write(self.dir().join(STAMP), self.recipe())?)
    }

    /// The text that pins the versions of a tool in the cache. When it changes, the tool counts as missing.
    fn recipe(self) -> String {
        let file = match self.source() {
            Source::Cache(_, Installer::GoModules(dir)) => Path::new(dir).join("go.sum"),
            Source::Cache(_, Installer::Jars(dir) | Installer::MavenBuild(dir) | Installer::MavenTests(dir)) => {
                Path::new(dir).join("pom.xml")
            }
            Source::Cache(_, Installer::NpmProject(dir)) => Path::new(dir).join("package-lock.json"),
            Source::Cache(_, Installer::Debootstrap(script)) => PathBuf::from(script),
            source => return format!("{source:?}"),
        };
        fs::read_to_string(cache::repository().join(file)).expect("the repository has the file")
    }
}

impl fmt::Display for Tool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.describe().0)
    }
}

fn succeeds(probe: &str) -> bool {
    // Only root has Debian's servers in its `PATH`.
    system::run(Command::new("sh").args(["-c", &format!("PATH=$PATH:/usr/sbin; {probe}")])).is_ok()
}
