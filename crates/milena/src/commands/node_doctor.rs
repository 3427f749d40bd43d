//! Checks a local node, running or not: its configs, its directories and the OS limits.

mod memory;
mod remote;
mod security;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use milena::local_cluster::{node_count, node_dir};
use milena_cli::settings;
use milena_cli_admin::doctor::Node;
use milena_config::{BrokerConfig, hidden};
use milena_format::Info;
use milena_io::{Disk, RealDisk};
use milena_log::{DirKind, LogDirectory, LogError, PartitionDirName};
use milena_node::check_supported;
use milena_operations::abbreviate;
use milena_operations::doctor::{Findings, Level, PATHS_CHECK, check_disk_space};
use milena_remote::settings::Settings;
use milena_storage_tools::holder::holder;
use milena_storage_tools::journal;
use milena_storage_tools::stored_configs::with_stored_configs;
use rustix::fs::{Access, access, statvfs};
use rustix::process::{Resource, getrlimit};

/// Open file limit below which a warning is reported. Each partition needs several files.
const MIN_OPEN_FILES: u64 = 65_536;
/// The `vm.max_map_count` that Apache Kafka's documentation recommends.
const MIN_MAP_COUNT: u64 = 262_144;

/// Runs all node checks.
///
/// # Errors
/// The properties file cannot be read.
pub fn check(Node { config, data_dir, remote_storage }: Node, findings: &mut Findings) -> Result<()> {
    if let (None, None, Some(url)) = (&config, &data_dir, &remote_storage) {
        remote::check(Settings::from_url(url), findings);
        return Ok(());
    }
    // Without a file, the user asked about the directory and not about the configs.
    let has_file = config.is_some();
    let overrides = remote_storage.iter().map(|url| format!("milena.remote.storage.url={url}")).collect();
    let arguments = settings::Arguments { config, overrides, data_dir, ..Default::default() };
    let settings = arguments.settings()?;
    for warning in settings.warnings().into_iter().chain(settings.without_effect()) {
        let advice = "The node still starts. `docs/reference/configuration.md` lists the settings that have an effect.";
        findings.add(Level::Warning, "settings", warning.message, advice);
    }
    match BrokerConfig::load(&settings) {
        Err(errors) => {
            for mut error in errors {
                let advice = error.advice.take().unwrap_or("The node cannot start with this setting.");
                findings.add(Level::Error, "settings", error.to_string(), advice);
            }
        }
        Ok(config) => {
            let info = inspect(&config.all_dirs());
            match check_supported(&config) {
                Err(error) => {
                    findings.add(
                        Level::Error,
                        "settings",
                        error.to_string(),
                        "The node cannot start with this setting.",
                    );
                }
                Ok(security) if has_file => {
                    identity(&config, &info, findings);
                    security::check(&config, &security, findings);
                }
                Ok(_) => {}
            }
            // Invalid settings are reported above.
            if let Ok(Some(settings)) = Settings::from_config(&config) {
                remote::check(Ok(settings), findings);
            }
            for setting in settings::unreachable_replicas(&config) {
                let advice = "The node still starts. Set it to 1, unless more brokers will join.";
                findings.add(Level::Warning, "settings", setting.to_string(), advice);
            }
            for setting in with_stored_configs(&config).iter().flat_map(|it| hidden::find(it.statics(), it.dynamic())) {
                findings.add(Level::Warning, "settings", setting.to_string(), setting.remedy(config.node_id().0));
            }
            memory::check(&settings, &config, findings);
            for warning in crate::host::path_warnings(&config) {
                findings.add(Level::Warning, PATHS_CHECK, warning.problem, &warning.advice);
            }
            let dir = Path::new(config.metadata_log_dir());
            match node_count(dir) {
                Some(count) => (1..=count).for_each(|id| directories(inspect(&[node_dir(dir, id)]), false, findings)),
                None => {
                    if config.is_broker() && info.metadata.is_some() {
                        config.log_dirs().iter().for_each(|dir| foreign_directory(Path::new(dir), findings));
                    }
                    directories(info, has_file, findings);
                }
            }
        }
    }
    limits(findings);
    Ok(())
}

fn inspect(dirs: &[PathBuf]) -> Info {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    milena_format::info(&disk, dirs)
}

/// Compares `node.id` with the directories. The cluster id of other nodes can't be checked locally.
fn identity(config: &BrokerConfig, info: &Info, findings: &mut Findings) {
    match info.metadata.as_ref().and_then(|metadata| metadata.node_id) {
        Some(stored) if stored != config.node_id() => {
            let message = format!("node.id is {}, but meta.properties has {stored}", config.node_id());
            let advice = "The node cannot start. Restore its node.id, or format empty directories for a new node.";
            findings.add(Level::Error, "settings", message, advice);
        }
        _ => findings.ok("settings", "the node can start with these settings"),
    }
    if settings::has_other_controllers(config) {
        let advice = "`milena start` reports an unreachable controller or a different cluster id.";
        findings.add(Level::Note, "controllers", "their addresses and their cluster id are not checked", advice);
    }
}

fn directories(info: Info, has_file: bool, findings: &mut Findings) {
    for problem in info.problems {
        let advice = match has_file {
            true => {
                "Format new directories with `milena storage format` as the node's user, unless it starts with \
                 --auto-format; all nodes of a cluster need the same --cluster-id. Never reformat a directory that was in use."
            }
            false => "Check the path. `milena start --data-dir` formats a missing or empty directory automatically.",
        };
        findings.add(Level::Error, "directories", problem, advice);
    }
    for dir in info.dirs {
        let location = dir.display().to_string();
        if access(&dir, Access::WRITE_OK).is_err() {
            let advice = "Change its owner to the user that runs the node.";
            findings.add(Level::Error, "directories", format!("{location} is not writable by this user"), advice);
        }
        match statvfs(&dir) {
            Err(error) => findings.failed("disk space", &format!("{location}: {error}")),
            Ok(found) => {
                check_disk_space(findings, &location, found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize)
            }
        }
        last_shutdown(&dir, &location, findings);
        if let Some(message) = journal::awaits_replay(&dir) {
            findings.add(Level::Note, "journal", message, journal::ADVICE);
        }
        dangling_links(&dir, findings);
        let cut = cut_files(&dir);
        if !cut.is_empty() {
            let message = format!("files with data truncated by recovery ({}): {}", cut.len(), abbreviate(cut));
            let advice = "They may hold the only copy of some records, which `milena log dump --print-data-log FILE` prints. \
                          Save those that the partition lacks, and then delete the files. A batch with `isvalid: false` is corrupt.";
            findings.add(Level::Warning, "recovery", message, advice);
        }
    }
}

/// Reports whether a broker is running on the directory, or else whether the last shutdown was clean.
fn last_shutdown(dir: &Path, location: &str, findings: &mut Findings) {
    match holder(dir) {
        Some(pid) if pid > 0 => findings.ok("running", format!("process {pid} has locked {location}")),
        Some(_) => findings.ok("running", format!("a process has locked {location}")),
        None if dir.join(".kafka_cleanshutdown").exists() => {
            findings.ok("last stop", format!("{location} was shut down cleanly"));
        }
        // Formatted but never used: a broker would have created the lock file.
        None if !dir.join(".lock").exists() => findings.ok("last stop", format!("{location} has never been used")),
        None if !has_partitions(dir) => findings.ok("last stop", format!("{location} has no partitions")),
        None => {
            let advice = "The broker was killed or the machine crashed. The next startup recovers the open segments.";
            findings.add(Level::Note, "last stop", format!("{location} was not shut down cleanly"), advice);
        }
    }
}

/// Whether a log directory has a partition other than the metadata log.
fn has_partitions(dir: &Path) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names = entries.filter_map(|entry| PartitionDirName::parse(entry.file_name().to_str()?));
    names.any(|name| name.topic != milena_raft::wire::METADATA_TOPIC)
}

/// Reports a directory that is no partition, such as the `lost+found` of a volume.
fn foreign_directory(dir: &Path, findings: &mut Findings) {
    if let Err(error @ LogError::BadFile { .. }) = LogDirectory::unlocked(Arc::new(RealDisk::new()), dir).partitions() {
        findings.add(Level::Error, "directories", error.to_string(), "The broker cannot start until you move it away.");
    }
}

/// Reports partition directories that are dangling symlinks. They make the log directory fail at startup.
fn dangling_links(dir: &Path, findings: &mut Findings) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let is_partition = |name: &str| PartitionDirName::parse(name).is_some_and(|name| name.kind == DirKind::Current);
    for entry in entries.filter(|entry| entry.file_name().to_str().is_some_and(is_partition)) {
        let path = entry.path();
        if let Some(target) = path.read_link().ok().filter(|_| !path.is_dir()) {
            let message = format!("{} is a link to {}, which is not a directory", path.display(), target.display());
            findings.add(Level::Error, "directories", message, "Mount its disk before the node starts.");
        }
    }
}

/// The `.cut` files, in which recovery saves truncated data, in all partitions of a log directory.
fn cut_files(dir: &Path) -> Vec<String> {
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let partitions = entries(dir).filter(|path| path.is_dir());
    let mut cut: Vec<String> = partitions
        .flat_map(|partition| entries(&partition).collect::<Vec<_>>())
        .filter(|path| path.extension().is_some_and(|extension| extension == "cut"))
        .map(|path| path.display().to_string())
        .collect();
    cut.sort();
    cut
}

fn limits(findings: &mut Findings) {
    match getrlimit(Resource::Nofile).maximum {
        Some(files) if files < MIN_OPEN_FILES => findings.add(
            Level::Warning,
            "open files",
            format!("the limit is {files}"),
            "Partitions and connections hold files open: raise the hard limit (ulimit -Hn, LimitNOFILE=) to 100000.",
        ),
        Some(files) => findings.ok("open files", format!("the limit is {files}")),
        None => findings.ok("open files", "no limit"),
    }
    let maps = std::fs::read_to_string("/proc/sys/vm/max_map_count").ok();
    let Some(maps) = maps.and_then(|text| text.trim().parse::<u64>().ok()) else { return };
    if maps < MIN_MAP_COUNT {
        let advice = "Milena maps no files; Apache Kafka on the same directories needs vm.max_map_count=262144.";
        findings.add(Level::Note, "memory maps", format!("the limit is {maps}"), advice);
    } else {
        findings.ok("memory maps", format!("the limit is {maps}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings_for(dir: &Path) -> Vec<(Level, &'static str, String)> {
        let mut findings = Findings::default();
        directories(inspect(&[dir.to_owned()]), true, &mut findings);
        findings.all.into_iter().map(|finding| (finding.level, finding.check, finding.message)).collect()
    }

    #[test]
    fn a_missing_or_unformatted_directory_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("none");
        assert_eq!(
            findings_for(&missing),
            [(Level::Error, "directories", format!("{} does not exist", missing.display()))]
        );
        let message = format!("{} is not formatted.", dir.path().display());
        assert_eq!(findings_for(dir.path())[0], (Level::Error, "directories", message));
    }

    #[test]
    fn a_dangling_link_to_a_partition_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("unmounted", dir.path().join("t-0")).unwrap();
        let message = format!("{}/t-0 is a link to unmounted, which is not a directory", dir.path().display());
        assert!(findings_for(dir.path()).contains(&(Level::Error, "directories", message)));
    }

    #[test]
    fn the_last_shutdown_of_a_used_directory_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let last = || {
            let found = findings_for(dir.path()).into_iter().find(|(_, check, _)| *check == "last stop").unwrap();
            (found.0, found.2.rsplit_once(&format!("{} ", dir.path().display())).unwrap().1.to_owned())
        };
        assert_eq!(last(), (Level::Ok, "has never been used".to_owned()));
        std::fs::write(dir.path().join(".lock"), "").unwrap();
        std::fs::create_dir(dir.path().join("__cluster_metadata-0")).unwrap();
        assert_eq!(last(), (Level::Ok, "has no partitions".to_owned()));
        std::fs::create_dir(dir.path().join("t-0")).unwrap();
        assert_eq!(last(), (Level::Note, "was not shut down cleanly".to_owned()));
        std::fs::write(dir.path().join(".kafka_cleanshutdown"), "").unwrap();
        assert_eq!(last(), (Level::Ok, "was shut down cleanly".to_owned()));
    }

    #[test]
    fn settings_that_startup_rejects_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("server.properties");
        let node = "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
                    listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093\n\
                    controller.quorum.voters=1@localhost:9093\n";
        let one = "offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n";
        let settings_findings = |text: &str| {
            std::fs::write(&file, format!("{node}{text}")).unwrap();
            let mut findings = Findings::default();
            check(Node { config: Some(file.clone()), data_dir: None, remote_storage: None }, &mut findings).unwrap();
            let settings = findings.all.into_iter().filter(|finding| finding.check == "settings");
            settings.map(|finding| (finding.level, finding.message)).collect::<Vec<_>>()
        };
        assert_eq!(settings_findings(one), [(Level::Ok, "the node can start with these settings".to_owned())]);
        for quorum in ["voters=1@localhost:9093,2@localhost:9095", "bootstrap.servers=localhost:9093,localhost:9095"] {
            assert_eq!(settings_findings(&format!("controller.quorum.{quorum}")), settings_findings(one));
        }
        for unsupported in [
            "authorizer.class.name=a.B",
            "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:PLAINTEXT\nsecurity.inter.broker.protocol=PLAINTEXT",
        ] {
            let found = settings_findings(&format!("{one}{unsupported}"));
            assert!(found.iter().any(|(level, _)| *level == Level::Error), "{unsupported}: {found:?}");
            assert!(found.iter().all(|(level, _)| *level != Level::Ok), "{unsupported}: {found:?}");
        }
        let warned = settings_findings("default.replication.factor=2");
        let keys: Vec<_> =
            warned.iter().filter(|(level, _)| *level == Level::Warning).map(|(_, message)| message).collect();
        assert_eq!(keys.len(), 3, "{keys:?}");
        assert!(keys[0].starts_with("offsets.topic.replication.factor is 3, and there is 1 broker: "), "{keys:?}");
    }

    #[test]
    fn files_saved_by_recovery_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t-0/00000000000000000000.log.1.cut");
        std::fs::create_dir(dir.path().join("t-0")).unwrap();
        std::fs::write(&file, "x").unwrap();
        let found = findings_for(dir.path());
        let cut = found.iter().find(|(_, check, _)| *check == "recovery").unwrap();
        assert_eq!(cut.2, format!("files with data truncated by recovery (1): {}", file.display()));
    }

    #[test]
    fn each_node_of_a_local_cluster_is_checked() {
        let (dir, mut findings) = (tempfile::tempdir().unwrap(), Findings::default());
        std::fs::write(dir.path().join("node-count"), "2").unwrap();
        check(
            Node { config: None, data_dir: Some(dir.path().display().to_string()), remote_storage: None },
            &mut findings,
        )
        .unwrap();
        assert!(findings.all.iter().any(|finding| finding.message.contains("node-2")), "{findings:?}");
    }
}
