//! Object servers on loopback, with dummy keys and without telemetry: MinIO for S3, and Azurite for Azure Blob Storage.

use std::fs::{self, File};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;

use crate::server::process::Process;
use crate::tool::Tool;
use crate::wait::poll;
use crate::{ports, scrape};

/// The bucket or container that every server has.
pub const BUCKET: &str = "milena";
/// The region of the S3 server.
pub const REGION: &str = "us-east-1";
/// The access key id of the S3 server.
pub const S3_KEY: &str = "testkey";
/// The secret access key of the S3 server.
pub const S3_SECRET: &str = "testsecret";
/// The storage account of the Azure server.
pub const AZURE_ACCOUNT: &str = "test";
/// The key of that account.
pub const AZURE_KEY: &str = "dGVzdHNlY3JldA==";

/// The Shared Key signature is constant, because it does not cover the port and Azurite needs no date.
const CREATE_CONTAINER: &str = "PUT /test/milena?restype=container HTTP/1.0\r\nHost: 127.0.0.1\r\n\
    x-ms-version: 2023-11-03\r\nAuthorization: SharedKey test:kqKkuAPNfxZlD5+lzcvLMBdf5eDoURcdJtyvBaf0T6I=\r\n\r\n";

/// A running server with an empty [`BUCKET`]. Dropping it kills the process and removes the objects.
#[derive(Debug)]
pub struct ObjectServer {
    /// Declared before `temp`, so that the process ends before its directory is removed.
    process: Process,
    temp: TempDir,
    dir: PathBuf,
    addr: SocketAddr,
    endpoint: String,
}

impl ObjectServer {
    /// Starts MinIO. Clients must use path-style addresses.
    ///
    /// # Errors
    /// When it is not installed or does not start.
    pub fn s3() -> Result<Self> {
        let mut server = Self::spawn(&Tool::Minio.find()?.join("bin/minio"), |command, addr| {
            command.args(["server", "data", "--certs-dir", "certs", "--address", &addr.to_string()]);
            command.env("MINIO_ROOT_USER", S3_KEY).env("MINIO_ROOT_PASSWORD", S3_SECRET);
            command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        })?;
        server.wait_for_status("/minio/health/cluster", 200)?;
        // An anonymous request gets 503 until the users are loaded.
        server.wait_for_status(&format!("/{BUCKET}"), 403)?;
        Ok(server)
    }

    /// Starts Azurite.
    ///
    /// # Errors
    /// When it is not installed or does not start.
    pub fn azure() -> Result<Self> {
        let mut server =
            Self::spawn(&Tool::Azurite.find()?.join("node_modules/.bin/azurite-blob"), |command, addr| {
                command.args(["--blobHost", "127.0.0.1", "--blobPort", &addr.port().to_string(), "--location", "data"]);
                command.args(["--disableTelemetry", "--skipApiVersionCheck", "--silent"]);
                command.env("APPLICATION_INSIGHTS_NO_STATSBEAT", "true");
                command.env("AZURITE_ACCOUNTS", format!("{AZURE_ACCOUNT}:{AZURE_KEY}"));
            })?;
        server.wait_for_status("/", 400)?;
        let mut stream = TcpStream::connect(server.addr)?;
        stream.write_all(CREATE_CONTAINER.as_bytes())?;
        let response = std::io::read_to_string(stream)?;
        ensure!(response.starts_with("HTTP/1.1 201"), "creating the container: {response}");
        server.endpoint += &format!("/{AZURE_ACCOUNT}");
        Ok(server)
    }

    /// Where it listens.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// The URL for clients. Azure's includes the account.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// The data directory. MinIO has a file `BUCKET/KEY/xl.meta` for each object.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn spawn(program: &Path, configure: impl FnOnce(&mut Command, SocketAddr)) -> Result<Self> {
        let temp = tempfile::Builder::new().prefix("milena-objects-").tempdir()?;
        let dir = temp.path().join("data");
        // MinIO takes each directory for a bucket.
        fs::create_dir_all(dir.join(BUCKET))?;
        let addr = SocketAddr::from(([127, 0, 0, 1], ports::free()));
        let log = File::create(temp.path().join("log"))?;
        let mut command = Command::new(program);
        command.env_clear().env("HOME", temp.path()).env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.current_dir(&temp).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        configure(&mut command, addr);
        Ok(Self { process: Process::spawn(&mut command)?, temp, dir, addr, endpoint: format!("http://{addr}") })
    }

    fn wait_for_status(&mut self, path: &str, expected: u16) -> Result<()> {
        let get = || match self.process.try_wait()? {
            Some(exit) => bail!("it ended with {exit}: {}", fs::read_to_string(self.temp.path().join("log"))?),
            None => Ok(scrape::get(&self.addr.to_string(), path).ok().map(|(status, _)| status)),
        };
        poll("a response", get, |status| *status == Some(expected)).map(drop).context("the object server")
    }
}
