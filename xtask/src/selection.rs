//! The tests of each command, as filtersets of nextest. A system test names its own part. A crate's test is in the default
//! part unless [`CRATE_TESTS`] lists it, so no test is left without a command.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use milena_system_tests::{Build, Part, Test};
use milena_testkit::tool::Tool;

/// The crates' ignored tests that are not in the default part, by the end of their names.
const CRATE_TESTS: [(Part, &str); 15] = [
    (Part::Compatibility, "a_state_file_is_applied_to_apache_kafka"),
    (Part::Compatibility, "apache_avro_has_the_same_texts_and_verdicts"),
    (Part::Compatibility, "apache_avro_stores_the_same_records"),
    (Part::Compatibility, "apache_kafka_has_the_same_metadata_shell"),
    (Part::Compatibility, "azure_conforms_and_names_wrong_settings_on_azurite"),
    (Part::Compatibility, "sessions_outlast_their_first_token_unless_the_provider_ends_them"),
    (Part::Compatibility, "syslog_ng_ships_each_line_once_with_the_manuals_settings"),
    (Part::Compatibility, "the_audit_log_is_the_same_under_kafkas_controller"),
    (Part::Compatibility, "the_commands_manage_kafkas_share_and_streams_groups"),
    (Part::Compatibility, "the_console_works_with_apache_kafka"),
    (Part::Compatibility, "the_jdk_has_the_same_verdicts"),
    (Part::Recordings, "apache_kafka_has_the_same_permission_matrix"),
    (Part::Recordings, "apache_kafka_has_the_same_server_arguments"),
    (Part::Recordings, "apache_kafka_has_the_same_telemetry_protocol"),
    (Part::Recordings, "apache_kafka_has_the_same_transcripts"),
];

/// The tests of one run of nextest.
pub(crate) struct Selection {
    system_tests: Vec<Test>,
    /// The part whose tests of the crates are included.
    part: Option<Part>,
}

impl Selection {
    pub(crate) fn of(part: Part) -> Self {
        let mut system_tests = milena_system_tests::tests();
        system_tests.retain(|test| test.part == part);
        Self { system_tests, part: Some(part) }
    }

    /// The system tests with these names or subjects. A name selects its tests in `parts`, or all if it has none there.
    pub(crate) fn named(names: &[String], parts: &[Part]) -> Result<Self> {
        let mut system_tests = Vec::new();
        for name in names {
            let mut named = milena_system_tests::tests();
            named.retain(|test| test.name == *name || test.name.starts_with(&format!("{name}/")));
            ensure!(
                !named.is_empty(),
                "no system test is named `{name}`; `cargo xtask test --full --list` prints them"
            );
            if named.iter().any(|test| parts.contains(&test.part)) {
                named.retain(|test| parts.contains(&test.part));
            }
            system_tests.extend(named);
        }
        Ok(Self { system_tests, part: None })
    }

    pub(crate) fn part(&self) -> Option<Part> {
        self.part
    }

    pub(crate) fn system_tests(&self) -> &[Test] {
        &self.system_tests
    }

    pub(crate) fn tools(&self) -> BTreeSet<Tool> {
        // An `#[ignore]` names its tools only as text.
        let of_crates: &[Tool] = match self.part {
            Some(Part::Default) => &[Tool::Azurite, Tool::Chromium, Tool::Clippy, Tool::Nginx, Tool::OidcProvider],
            Some(Part::Compatibility) => {
                &[Tool::Avro, Tool::KafkaShell, Tool::Minio, Tool::OidcProvider, Tool::SyslogNg]
            }
            _ => &[],
        };
        self.system_tests
            .iter()
            .flat_map(|test| &test.tools)
            .chain(of_crates)
            .chain(&[Tool::Nextest])
            .copied()
            .collect()
    }

    pub(crate) fn builds(&self) -> BTreeSet<Build> {
        self.system_tests.iter().flat_map(|test| &test.builds).copied().collect()
    }

    pub(crate) fn filterset(&self) -> String {
        let system = union(self.system_tests.iter().map(|test| format!("test(={})", test.name)));
        let by_name = |(_, name): &(Part, &str)| format!("test(/{name}$/)");
        let crates = match self.part {
            Some(Part::Default) => format!("all() - binary(system) - {}", union(CRATE_TESTS.iter().map(by_name))),
            selected => union(CRATE_TESTS.iter().filter(|(part, _)| Some(*part) == selected).map(by_name)),
        };
        format!("(binary(system) & {system}) | ({crates})")
    }
}

fn union(filtersets: impl Iterator<Item = String>) -> String {
    format!("({})", filtersets.reduce(|all, next| all + " | " + &next).as_deref().unwrap_or("none()"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str, part: Part) -> Result<Vec<String>> {
        Ok(Selection::named(&[name.to_owned()], &[part])?.system_tests.into_iter().map(|test| test.name).collect())
    }

    #[test]
    fn a_test_of_another_part_runs_only_when_named() {
        assert_eq!(named("relay", Part::Default).unwrap(), ["relay/manual"]);
        assert_eq!(named("relay/outage", Part::Default).unwrap(), ["relay/outage"]);
        assert!(named("relay", Part::Clusters).unwrap().contains(&"relay/outage".to_owned()));
    }

    #[test]
    fn names_are_unique() {
        let mut names = BTreeSet::new();
        for test in milena_system_tests::tests() {
            assert_eq!(names.replace(test.name), None);
        }
    }

    #[test]
    fn an_unknown_name_is_an_error() {
        assert!(named("rela", Part::Default).is_err());
        assert!(named("", Part::Default).is_err());
    }

    #[test]
    fn the_default_part_needs_neither_root_nor_a_second_build() {
        let default = Selection::of(Part::Default);
        assert!(!default.tools().contains(&Tool::Root));
        assert!(default.builds().is_empty());
    }
}
