//! The paths, and the parameters of their query.

use std::borrow::Cow;
use std::str::FromStr;

use milena_http::header::{self, HeaderValue};
use milena_http::{Method, Request, Response};
use percent_encoding::percent_decode_str;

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
    ProduceLines(&'r str),
}

/// The routes of one path.
pub(crate) struct Routes<'r> {
    get: Option<Route<'r>>,
    post: Option<Route<'r>>,
}

impl<'r> Routes<'r> {
    pub(crate) fn of(path: &'r str) -> Result<Self> {
        let number = |text: &str| text.parse().map_err(|_| Code::NO_PARTITION.because("A partition is a number."));
        let (get, post) = match Vec::from_iter(path.trim_matches('/').splitn(6, '/'))[..] {
            ["brokers"] => (Some(Route::Brokers), None),
            ["topics"] => (Some(Route::Topics), None),
            ["topics", topic] => (Some(Route::Topic(topic)), Some(Route::Produce(topic, None))),
            ["topics", topic, "raw"] => (None, Some(Route::ProduceRaw(topic))),
            ["topics", topic, "lines"] => (None, Some(Route::ProduceLines(topic))),
            ["topics", topic, "partitions"] => (Some(Route::Partitions(topic)), None),
            ["topics", topic, "partitions", index] => {
                (Some(Route::Partition(topic, number(index)?)), Some(Route::Produce(topic, Some(number(index)?))))
            }
            ["topics", topic, "partitions", index, "records"] => (Some(Route::Read(topic, number(index)?)), None),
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
            _ => {
                let advice =
                    "There is no such path. Produce to /topics/TOPIC, /topics/TOPIC/lines or /topics/TOPIC/raw.";
                return Err(Code::NO_ROUTE.because(advice));
            }
        };
        Ok(Self { get, post })
    }

    pub(crate) fn of_method(&self, method: &Method) -> Option<Route<'r>> {
        match *method {
            Method::GET | Method::HEAD => self.get,
            Method::POST => self.post,
            _ => None,
        }
    }

    pub(crate) fn wrong_method(&self) -> Response {
        let allowed = match (self.get, self.post) {
            (Some(_), Some(_)) => "GET, HEAD, POST",
            (Some(_), None) => "GET, HEAD",
            (None, _) => "POST",
        };
        let mut response = Code::WRONG_METHOD.because(format!("This path takes {allowed}.")).response();
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
        response
    }
}

/// The parameters of a request's URL. A value can be any bytes, because a key can.
pub(crate) struct Query(Vec<(String, Vec<u8>)>);

impl Query {
    pub(crate) fn of(request: &Request) -> Result<Self> {
        let pairs = request.uri().query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        if pairs.clone().count() > MAX_PARAMETERS {
            return Err(Code::MALFORMED.because(format!("The URL has more than {MAX_PARAMETERS} parameters.")));
        }

        let decode = |text: &str| Vec::from_iter(percent_decode_str(&text.replace('+', " ")));
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Ok(Self(pairs.map(|(name, value)| (String::from_utf8_lossy(&decode(name)).into(), decode(value))).collect()))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    pub(crate) fn bytes<'q>(&'q self, name: &'q str) -> impl Iterator<Item = &'q [u8]> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_slice())
    }

    pub(crate) fn all<'q>(&'q self, name: &'q str) -> impl Iterator<Item = Cow<'q, str>> {
        self.bytes(name).map(String::from_utf8_lossy)
    }

    pub(crate) fn check_names(&self, known: &[&str]) -> Result<()> {
        let Some((name, _)) = self.0.iter().find(|(name, _)| !known.contains(&name.as_str())) else { return Ok(()) };
        Err(Code::MALFORMED.because(format!("The parameters are {}, and not {name}.", known.join(", "))))
    }

    /// An empty value counts as absent.
    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let text = self.all(name).last().filter(|text| !text.is_empty());
        let wrong = |_| Code::MALFORMED.because(format!("The parameter {name} must be a number that is not negative."));
        text.map(|text| text.parse()).transpose().map_err(wrong)
    }
}
