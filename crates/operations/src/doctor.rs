//! Checks a cluster for problems, and suggests fixes.

mod certificates;
mod cluster;
mod coordinators;
mod durability;
mod lateness;
mod memory;
mod mirrors;
mod paths;
mod placement;
mod policies;
mod producers;
mod quorum;
mod relay;
mod remote;
mod replicas;
mod rpo;
mod settings;
mod share_waits;
mod writes;

pub use certificates::renewal_advice;
pub use cluster::{check, connect_failure};
pub use mirrors::check_mirrors;
pub use paths::PATHS_CHECK;
pub use quorum::can_stop;
pub use remote::STORE_CHECK;

use crate::space::DirectorySpace;

/// Whether the brokers test their object stores, which is the only check that writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stores {
    /// Each broker writes, reads and deletes an object.
    Probe,
    /// Only the failures of copies and deletions are reported.
    Skip,
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// The check passed.
    Ok,
    /// Informational.
    Note,
    /// Works now, but may fail soon.
    Warning,
    /// Does not work.
    Error,
}

impl Level {
    /// The name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The severity.
    pub level: Level,
    /// The name of the check.
    pub check: &'static str,
    /// What the check found.
    pub message: String,
    /// A suggested fix.
    pub advice: Option<String>,
}

/// The findings in the order of their checks.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Every finding, including those of checks that passed.
    pub all: Vec<Finding>,
}

impl Findings {
    /// Adds a check that passed.
    pub fn ok(&mut self, check: &'static str, message: impl Into<String>) {
        self.all.push(Finding { level: Level::Ok, check, message: message.into(), advice: None });
    }

    /// Adds a finding with a suggested fix.
    pub fn add(&mut self, level: Level, check: &'static str, message: impl Into<String>, advice: impl Into<String>) {
        self.all.push(Finding { level, check, message: message.into(), advice: Some(advice.into()) });
    }

    /// Adds a warning that a check could not be run.
    pub fn failed(&mut self, check: &'static str, error: &impl ToString) {
        let advice = "The other checks still ran.";
        self.add(Level::Warning, check, format!("the check failed: {}", error.to_string()), advice);
    }

    fn append(&mut self, others: impl IntoIterator<Item = Self>) {
        self.all.extend(others.into_iter().flat_map(|findings| findings.all));
    }

    /// The number of findings of a severity.
    pub fn count(&self, level: Level) -> usize {
        self.all.iter().filter(|finding| finding.level == level).count()
    }
}

/// Reports the free space on the file system of a log directory.
pub fn check_disk_space(findings: &mut Findings, location: &str, usable: u64, total: u64) {
    check_volume(findings, location, usable, total, None);
}

/// `space` is the broker's own report, if it has sent one.
fn check_volume(findings: &mut Findings, location: &str, usable: u64, total: u64, space: Option<&DirectorySpace>) {
    /// Free space in percent below which a warning (`WARNING_PERCENT`) or an error (`ERROR_PERCENT`) is reported.
    const WARNING_PERCENT: u64 = 10;
    const ERROR_PERCENT: u64 = 2;
    let left = usable.saturating_mul(100).checked_div(total).unwrap_or(100);
    let forecast = space.and_then(DirectorySpace::forecast).map(|text| format!("; {text}")).unwrap_or_default();
    let message = format!("{location}: {left} % of {} are left{forecast}", indicatif::HumanBytes(total));
    let advice = "Shorter retention (retention.ms, retention.bytes) or `milena topic delete` frees space. A full disk \
                  stops all writes.";
    match space {
        Some(space) if space.is_full => {
            let advice = "`milena cluster log-dirs` shows how much of the volume the logs take, and with `-o json` each \
                          replica. Remove other files, enlarge the volume, shorten retention.ms, delete a topic, or lower \
                          milena.log.min.free.bytes. Writes then resume by themselves.";
            findings.add(Level::Error, "disk space", space.to_string(), advice);
        }
        _ if left < ERROR_PERCENT => findings.add(Level::Error, "disk space", message, advice),
        _ if left < WARNING_PERCENT || space.is_some_and(DirectorySpace::is_short) => {
            findings.add(Level::Warning, "disk space", message, advice)
        }
        _ => findings.ok("disk space", message),
    }
}
