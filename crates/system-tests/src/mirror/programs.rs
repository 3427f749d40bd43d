//! Builds and runs the client programs. `compat/README.md` describes them.

use std::process::Command;

use anyhow::{Result, ensure};
use milena_testkit::tool::Tool;
use milena_testkit::{cache, oracle};

use super::site::Site;
use crate::compat::program::Program;
use crate::languages::{build_go, python};
use crate::tools::java::class_path;

const JAVA_PROGRAMS: [&str; 2] = ["Billing", "Reader"];

pub(super) fn java(class: &str) -> Result<Command> {
    let libs = oracle::jars()?;
    let mut java = oracle::java(&libs, 128);
    java.args(["-Dsun.net.inetaddr.ttl=1", "-cp", &class_path(&libs, "mirror", &JAVA_PROGRAMS)?, class]);
    Ok(java)
}

/// A client library.
#[derive(Debug, Clone, Copy)]
pub(super) enum Library {
    Java,
    Librdkafka,
    FranzGo,
    Sarama,
    KafkaGo,
    KafkaJs,
    KafkaPython,
}

impl Library {
    pub(super) const ALL: [Self; 7] =
        [Self::Java, Self::Librdkafka, Self::FranzGo, Self::Sarama, Self::KafkaGo, Self::KafkaJs, Self::KafkaPython];

    pub(super) fn reader(self) -> Result<Command> {
        match self {
            Self::Java => java("Reader"),
            Self::Librdkafka => {
                let mut python = Command::new(python()?);
                python.arg(cache::repository().join("compat/mirror/reader.py"));
                Ok(python)
            }
            Self::FranzGo => build_go("compat/go/reader").map(Command::new),
            Self::Sarama => build_go("compat/go/sarama").map(Command::new),
            Self::KafkaGo => build_go("compat/go/kafka-go").map(Command::new),
            Self::KafkaJs => {
                let mut node = Command::new("node");
                node.env("NODE_PATH", Tool::NodeSecure.find()?.join("node_modules"));
                node.arg(cache::repository().join("compat/mirror/reader.mjs"));
                Ok(node)
            }
            Self::KafkaPython => {
                let mut python = Command::new(Tool::KafkaPython.find()?.join("bin/python"));
                python.arg(cache::repository().join("compat/mirror/reader_kafka_python.py"));
                Ok(python)
            }
        }
    }

    /// Runs a member of a group, which must read exactly these records next.
    pub(super) fn expect(self, site: Site<'_>, group: &str, protocol: &str, expected: &[(i64, &str)]) -> Result<()> {
        let mut reader = self.reader()?;
        reader.args([&site.addr.to_string(), "orders", group, protocol, &expected.len().to_string()]);
        let mut reader = Program::start(group, &mut reader, &site.lab.dir)?;
        expect_lines(&mut reader, group, expected)?;
        reader.finish().map(drop)
    }
}

/// Compares the next lines of a reader with these offsets and values.
pub(super) fn expect_lines(reader: &mut Program, name: &str, expected: &[(i64, &str)]) -> Result<()> {
    for (offset, value) in expected {
        let expected = format!("{offset} {value}");
        let line = reader.wait_for(&expected, |line| Some(line.to_owned()))?;
        ensure!(line == expected, "{name} has read `{line}` instead of `{expected}`");
    }
    Ok(())
}
