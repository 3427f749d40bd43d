//! Runs the numbered steps of a walk-through in the pages on mirrors.

use std::collections::VecDeque;
use std::fs;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use regex_lite::Regex;

use super::lab::Lab;
use crate::security::fixtures::Fixtures;

pub(super) struct Manual<'a> {
    lab: &'a Lab,
    /// The text of the remaining steps, each from its title on.
    steps: VecDeque<String>,
}

impl<'a> Manual<'a> {
    /// Reads a section, with these replacements.
    pub(super) fn open(lab: &'a Lab, heading: &str, replacements: &[(impl AsRef<str>, String)]) -> Result<Self> {
        let page = page()?;
        let section = page.split("\n## ").find(|it| it.lines().next() == Some(heading));
        let section = section.with_context(|| format!("the manual has no section `{heading}`"))?;
        let mut section = Regex::new(r"--wait \w+")?.replace_all(section, "--wait 2m").into_owned();
        for (text, replacement) in replacements {
            ensure!(section.contains(text.as_ref()), "`{heading}` has no `{}`", text.as_ref());
            section = section.replace(text.as_ref(), replacement);
        }
        Ok(Self { lab, steps: Regex::new(r"\n\d+\. \*\*")?.split(&section).skip(1).map(str::to_owned).collect() })
    }

    /// Saves the properties of the next step, runs its commands, and returns their output.
    pub(super) fn step(&mut self, title: &str) -> Result<String> {
        let step = self.steps.pop_front().unwrap_or_default();
        ensure!(step.starts_with(title), "the manual's next step is not `{title}`: {step}");
        for file in Regex::new(r"(?s)`([\w.]+)`:\s+```properties(.*?)```")?.captures_iter(&step) {
            self.lab.write(&file[1], &file[2])?;
        }
        let mut output = String::new();
        for block in Regex::new(r"(?s)```sh(.*?)```")?.captures_iter(&step) {
            for line in block[1].trim().lines() {
                // An address that was not replaced, or the default one, is not a server of this test.
                let is_local = |line: &&str| line.contains("127.0.0.1:") && !line.contains(":9092");
                let arguments = line.trim().strip_prefix("milena ").filter(is_local);
                let arguments = arguments.with_context(|| format!("the test cannot follow `{line}`"))?;
                output += &self.lab.execute(&arguments.replace('\'', ""))?;
            }
        }
        Ok(output)
    }

    pub(super) fn finish(self) -> Result<()> {
        ensure!(self.steps.is_empty(), "the test has left out {:?}", self.steps);
        Ok(())
    }
}

/// Both pages. An empty heading ends the last section of the first.
fn page() -> Result<String> {
    let read = |name| fs::read_to_string(cache::repository().join("docs/operate").join(name));
    Ok(read("standby.md")? + "\n## \n" + &read("mirroring.md")?)
}

/// The arguments of the manual's command that prints the stranded records, without its address.
pub(super) fn print_stranded(common_end: i64) -> Result<String> {
    let page = page()?;
    let line = page
        .lines()
        .find_map(|line| line.trim().strip_prefix("milena -b east-1:9092 ")?.strip_suffix(" > stranded.jsonl"));
    Ok(line.context("the manual saves no stranded records")?.replace("COMMON-END", &common_end.to_string()))
}

/// Writes `ca.crt`, and `USER.properties` with a PLAIN login over TLS.
pub(super) fn write_login(lab: &Lab, fixtures: &Fixtures, user: &str) -> Result<()> {
    fs::copy(fixtures.dir().join("ca.crt"), lab.dir.join("ca.crt"))?;
    let properties = format!(
        "security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.crt\nsasl.mechanism=PLAIN\n\
         sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"{user}\" password=\"{user}-pw\";\n"
    );
    lab.write(&format!("{user}.properties"), &properties).map(drop)
}
