//! The format of `data/growth/world.txt` and `cases.txt`. A line is `VERB API REQUEST [OPTIONS]`, of which the last two
//! are JSON, and an indented line continues it.
//!
//! | verb | meaning |
//! |---|---|
//! | `send` | prepares a case, and is not counted |
//! | `count` | begins a case. It runs on each listener that advertises the API |
//! | `then` | continues the case |
//!
//! Beside the APIs, which are sent in their newest version, there are `Scrape`, `Sleep` with `seconds`, and `Restart`
//! with the settings that change.
//!
//! | option | meaning |
//! |---|---|
//! | `of` | tells the cases of one API apart |
//! | `grows` | `request`, or `state` if both messages are small. By default the response must grow |
//! | `noise` | the millions of instructions per second that a costly periodic task adds to the case |
//! | `attempt` | the millions of instructions that a reactor spends before it can know that the request is costly |
//! | `on` | `broker` or `controller`, for only that listener |
//! | `version`, `client` | the version and the client id in the header |
//! | `user` | logs in as this user instead of `admin`, or not at all as `nobody` |
//! | `error` | the name of the expected error |
//! | `keep` | a name for the response |
//! | `times` | sends the request this often, as in `*100` or `=4` |
//! | `waits` | gives each request its own connection, and leaves the response unread |
//! | `until` | repeats a read until it has the expected error, and these values or lengths at these JSON pointers |
//!
//! | in a request | meaning |
//! |---|---|
//! | `["*100", X]` | 100 copies of `X` in the full world, and fewer in a smaller one |
//! | `"*100"` | that number. `*100+2` is two more in each world, and `=100` is the same in all |
//! | `#`, `@` | in a string, the number of the copy and of the request. Alone, they are that number |
//! | `%` | in a string, the name of the listener |
//! | `"$name/a/0"` | a part of a kept response, or a value of [`super::world`] |
//! | `{"$Api": X}` | the bytes of that request in version 2, for an Envelope |

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::{cache, wire};
use serde_json::{Deserializer, Map, Value};

const OPTIONS: [&str; 13] =
    ["of", "grows", "noise", "attempt", "on", "version", "client", "user", "error", "keep", "times", "waits", "until"];

/// The part of a case that is larger in a larger world.
#[derive(Clone, Copy)]
pub(super) enum Grows {
    Response,
    Request,
    State,
}

/// One line.
pub(super) struct Step {
    pub(super) api: String,
    pub(super) request: Value,
    pub(super) options: Value,
    /// The file and the line.
    pub(super) place: String,
}

impl Step {
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        self.options[name].as_str()
    }

    pub(super) fn grows(&self) -> Result<Grows> {
        Ok(match self.option("grows") {
            None => Grows::Response,
            Some("request") => Grows::Request,
            Some("state") => Grows::State,
            Some(other) => bail!("{}: `{other}` cannot grow", self.place),
        })
    }
}

pub(super) enum Entry {
    Send(Step),
    Case(Step, Vec<Step>),
}

/// The text of a file in `data/growth`.
pub(super) fn text(file: &str) -> Result<String> {
    Ok(std::fs::read_to_string(cache::repository().join("crates/system-tests/data/growth").join(file))?)
}

pub(super) fn read(file: &str) -> Result<Vec<Entry>> {
    let mut lines: Vec<(String, String)> = Vec::new();
    for (number, line) in (1..).zip(text(file)?.lines()).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
    {
        match lines.last_mut() {
            Some((_, last)) if line.starts_with(' ') => last.push_str(line),
            _ => lines.push((format!("{file}:{number}"), line.to_owned())),
        }
    }

    let mut entries = Vec::new();
    for (place, line) in &lines {
        let (verb, step) = parse(line, place).with_context(|| place.clone())?;
        match (verb, entries.last_mut()) {
            ("send", _) => entries.push(Entry::Send(step)),
            ("count", _) => entries.push(Entry::Case(step, Vec::new())),
            ("then", Some(Entry::Case(_, rest))) => rest.push(step),
            _ => bail!("{place}: unexpected `{verb}`"),
        }
    }
    Ok(entries)
}

fn parse<'l>(line: &'l str, place: &str) -> Result<(&'l str, Step)> {
    let (verb, rest) = line.split_once(' ').context("no API")?;
    let (api, rest) = rest.split_once(' ').context("no request")?;
    let mut values = Deserializer::from_str(rest).into_iter::<Value>();
    let request = values.next().context("no request")??;
    let options = values.next().transpose()?.unwrap_or_default();

    for name in options.as_object().into_iter().flat_map(Map::keys) {
        ensure!(OPTIONS.contains(&name.as_str()), "unknown option `{name}`");
    }
    Ok((verb, Step { api: api.to_owned(), request, options, place: place.to_owned() }))
}

/// The values of the placeholders in one request.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) divisor: usize,
    pub(super) values: &'a Value,
    pub(super) listener: &'a str,
    pub(super) request: usize,
    pub(super) copy: usize,
}

impl Scope<'_> {
    /// The number that `*100` or `=100` stands for.
    pub(super) fn size(&self, text: &str) -> Option<usize> {
        match text.split_at_checked(1)? {
            ("*", sum) => {
                let (full, more) = sum.split_once('+').unwrap_or((sum, "0"));
                Some(full.parse::<usize>().ok()? / self.divisor + more.parse::<usize>().ok()?)
            }
            ("=", fixed) => fixed.parse().ok(),
            _ => None,
        }
    }

    pub(super) fn fill(&self, template: &Value) -> Result<Value> {
        match template {
            Value::String(text) => self.fill_text(text),
            Value::Array(items) => match (items.first().and_then(|first| self.size(first.as_str()?)), items.get(1)) {
                (Some(copies), Some(item)) => (0..copies).map(|copy| Self { copy, ..*self }.fill(item)).collect(),
                _ => items.iter().map(|item| self.fill(item)).collect(),
            },
            Value::Object(fields) => {
                let mut filled = Map::new();
                for (key, value) in fields {
                    let value = self.fill(value)?;
                    if let Some(api) = key.strip_prefix('$') {
                        return Ok(wire::base64(&wire::request(api, 2, 0, None, &value)?).into());
                    }
                    filled.insert(key.clone(), value);
                }
                Ok(filled.into())
            }
            other => Ok(other.clone()),
        }
    }

    fn fill_text(&self, text: &str) -> Result<Value> {
        if let Some(size) = self.size(text) {
            return Ok(size.into());
        }

        let filled = text.replace('#', &self.copy.to_string()).replace('@', &self.request.to_string());
        let filled = filled.replace('%', self.listener);
        Ok(match filled.strip_prefix('$') {
            Some(path) => self.values.pointer(&format!("/{path}")).with_context(|| format!("no {filled}"))?.clone(),
            None if text == "#" => self.copy.into(),
            None if text == "@" => self.request.into(),
            None => filled.into(),
        })
    }
}
