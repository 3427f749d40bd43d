//! The paths, and the parameters of their query.

use std::str::FromStr;

use milena_http::{Method, Request};

use crate::error::{Code, Result};

/// A parsed parameter takes fifty times its shortest text.
const MAX_PARAMETERS: usize = 256;

/// A topic's name needs no escapes in a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route<'r> {
    Brokers,
    Topics,
    Topic(&'r str),
    Partitions(&'r str),
    Partition(&'r str, i32),
    Read(&'r str, i32),
    Produce(&'r str, Option<i32>),
    ProduceRaw(&'r str),
}

impl<'r> Route<'r> {
    pub(crate) fn of(method: &Method, path: &'r str) -> Result<Self> {
        let number = |text: &str| text.parse().map_err(|_| Code::NO_PARTITION.because("A partition is a number."));
        let (get, post) = match Vec::from_iter(path.trim_matches('/').splitn(6, '/'))[..] {
            ["brokers"] => (Some(Self::Brokers), None),
            ["topics"] => (Some(Self::Topics), None),
            ["topics", topic] => (Some(Self::Topic(topic)), Some(Self::Produce(topic, None))),
            ["topics", topic, "raw"] => (None, Some(Self::ProduceRaw(topic))),
            ["topics", topic, "partitions"] => (Some(Self::Partitions(topic)), None),
            ["topics", topic, "partitions", index] => {
                (Some(Self::Partition(topic, number(index)?)), Some(Self::Produce(topic, Some(number(index)?))))
            }
            ["topics", topic, "partitions", index, "records"] => (Some(Self::Read(topic, number(index)?)), None),
            ["consumers", ..] => {
                let advice =
                    "Milena has no consumer instances. Read with GET /topics/TOPIC/partitions/PARTITION/records.";
                return Err(Code::NO_ROUTE.because(advice));
            }
            ["v3", ..] | [_, "v3", ..] => {
                return Err(
                    Code::NO_ROUTE.because("Milena has the v2 API, and not v3. Produce with POST /topics/TOPIC.")
                );
            }
            _ => return Err(Code::NO_ROUTE.because("The paths begin with /topics or /brokers.")),
        };

        let allowed = if get.is_some() && post.is_some() {
            "GET or POST"
        } else if get.is_some() {
            "GET"
        } else {
            "POST"
        };
        let route = match *method {
            Method::GET | Method::HEAD => get,
            Method::POST => post,
            _ => None,
        };
        route.ok_or_else(|| Code::WRONG_METHOD.because(format!("This path takes {allowed}.")))
    }
}

/// The parameters of a request's URL.
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn of(request: &Request) -> Result<Self> {
        let pairs = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
        if pairs.count() > MAX_PARAMETERS {
            return Err(Code::MALFORMED.because(format!("The URL has more than {MAX_PARAMETERS} parameters.")));
        }
        Ok(Self(pairs.into_owned().collect()))
    }

    pub(crate) fn all<'q>(&'q self, name: &'q str) -> impl Iterator<Item = &'q str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn check_names(&self, known: &[&str]) -> Result<()> {
        let Some((name, _)) = self.0.iter().find(|(name, _)| !known.contains(&name.as_str())) else { return Ok(()) };
        Err(Code::MALFORMED.because(format!("The parameters are {}, and not {name}.", known.join(", "))))
    }

    /// An empty value counts as absent.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let text = self.all(name).last().filter(|text| !text.is_empty());
        let wrong = |_| Code::MALFORMED.because(format!("The parameter {name} must be a number that is not negative."));
        text.map(str::parse).transpose().map_err(wrong)
    }
}
