//! Topic policies with Apache Kafka's tools, brokers and policy classes, and with librdkafka.

mod codes;
mod routes;

use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool::{Kafka, PythonPackages};

use crate::Part::Compatibility;
use crate::Test;

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("policies/routes", Compatibility, &[Kafka, PythonPackages], |milena| routes::run(milena, milena)),
        Test::new("policies/kafka-brokers", Compatibility, &[Kafka, PythonPackages], |milena| {
            routes::run(milena, &Options::new(Kind::Kafka(oracle::jars()?)))
        }),
        Test::new("policies/codes", Compatibility, &[Kafka], codes::compare),
    ]
}
