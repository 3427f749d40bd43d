//! Reports the brokers' paths that their hosts delete or protect.

use std::path::Path;

use super::{Findings, Level};
use crate::recovery::Reports;

/// The name of this check.
pub const PATHS_CHECK: &str = "paths";
/// The folders that most hosts empty.
const TEMPORARY: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];

/// Milena reports what it has found in its mounts. Of any other broker, only the names of the directories are known.
pub(super) fn check<'a>(broker: i32, dirs: impl Iterator<Item = &'a str>, reports: &Reports, findings: &mut Findings) {
    if let Some(warnings) = reports.path_warnings.get(&broker) {
        for (problem, advice) in warnings {
            findings.add(Level::Warning, PATHS_CHECK, format!("broker {broker}: {problem}"), advice);
        }
        return;
    }

    for path in dirs {
        if let Some(folder) = TEMPORARY.iter().find(|folder| Path::new(path).starts_with(folder)) {
            let message = format!("broker {broker}: the log directory {path} is in {folder}, which most hosts empty");
            let advice = "Unless a volume is mounted there, stop the broker and move the directory.";
            findings.add(Level::Warning, PATHS_CHECK, message, advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broker_without_a_report_is_judged_by_the_names_of_its_directories() {
        let reports = Reports { path_warnings: [(1, Vec::new())].into(), ..Default::default() };
        let mut findings = Findings::default();
        for broker in [1, 2] {
            check(broker, ["/tmp/kafka-logs", "/tmpfiles"].into_iter(), &reports, &mut findings);
        }
        let messages = Vec::from_iter(findings.all.iter().map(|finding| finding.message.as_str()));
        assert_eq!(messages, ["broker 2: the log directory /tmp/kafka-logs is in /tmp, which most hosts empty"]);
    }
}
