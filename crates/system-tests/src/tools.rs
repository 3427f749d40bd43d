//! Runs Apache Kafka's own tools against Milena and Kafka. Their output and exit codes must match.

pub(crate) mod aliases;
mod groups;
mod hanging;
pub(crate) mod java;
pub(crate) mod outage;
pub(crate) mod recorded;
pub(crate) mod running;

use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;
use std::{fmt, fs};

use anyhow::{Result, bail};
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options, Server};
use regex_lite::Regex;

use java::{ToolOutput, Tools};

/// The runs, one per line: the tool's class and its arguments. `{at}` is the bootstrap server option, which is appended
/// unless it or the address `{server}` appears. `{dir}` is a directory with the files below, and `<` names the standard
/// input. A leading `~` ignores numbers, `?` compares only the exit code, and `+` ignores unsupported APIs.
const RUNS: &str = include_str!("../data/tools.txt");

/// Number of retries for a consumer that may have timed out before its records arrived.
const MAX_RETRIES: u32 = 5;

/// Matches the Java admin client's timeout messages, which differ by the stage that the call was in.
static TIMED_OUT: LazyLock<Regex> = LazyLock::new(|| {
    let waiting = r"Timed out waiting (?:for a node assignment|to send the call)\. Call: ([^\s.]+)";
    let tried = r"Call\(callName=(\S+), deadlineMs=\d+, tries=\d+, nextAllowedTryMs=\d+\) timed out at \d+ after \d+ attempt\(s\)";
    Regex::new(&format!("{waiting}|{tried}")).expect("a regular expression")
});

/// Events of the verifiable consumer, as [`plain`] leaves them.
const STARTUP: &str = r#"{"timestamp":TIME,"name":"startup_complete"}"#;
const EMPTY_ASSIGNMENT: &str = r#"{"timestamp":TIME,"name":"partitions_assigned","partitions":[]}"#;
/// Begins a line that Kafka's tools write to their log, which is off in these tests.
const CLAMP_WARNING: &str = "WARN New offset (";

/// Runs all tools against both servers. Returns the number of runs.
pub(crate) fn compare(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let dir = tempfile::Builder::new().prefix("milena-tools-").tempdir()?;
    let files = [
        ("lines", "one\ntwo\nthree\n"),
        ("keyed", "a:1\nb:2\na:3\n"),
        ("delete.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":1,"offset":1}]}"#),
        ("beyond.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":1,"offset":1000}]}"#),
        ("topics.json", r#"{"version":1,"topics":[{"topic":"lines"}]}"#),
        ("reassign.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":0,"replicas":[1]}]}"#),
        ("nowhere.json", r#"{"version":1,"partitions":[{"topic":"lines","partition":0,"replicas":[9]}]}"#),
        ("offsets.csv", "lines,0,1\nlines,1,1\n"),
        // Java's tools wait for a nonexistent partition until they time out.
        ("impatient", "request.timeout.ms=2000\ndefault.api.timeout.ms=2000\n"),
        ("elect.json", r#"{"partitions":[{"topic":"lines","partition":0}]}"#),
    ];
    for (name, text) in files {
        fs::write(dir.path().join(name), text)?;
    }
    let mut tools = Tools::start(libs)?;
    let ours = options.clone().start()?;
    let runs: Vec<Run> = RUNS.lines().filter_map(Run::parse).collect();
    let kafka = Options::new(Kind::Kafka(libs.to_owned())).start()?;
    let mut differing = Vec::new();
    [&ours, &kafka].into_iter().try_for_each(hanging::leave)?;
    for run in &runs {
        let both = || {
            let ours = run.run_on(&mut tools, &ours, dir.path())?;
            Ok((ours, run.run_on(&mut tools, &kafka, dir.path())?))
        };
        let (ours, mut theirs) = run.in_time(both, |ours, theirs| run.alike(theirs, ours))?;
        // Kafka's broker applies changes with a short delay.
        for _ in 0..50 {
            if !run.is_read_only() || run.alike(&theirs, &ours) {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(100));
            theirs = run.run_on(&mut tools, &kafka, dir.path())?;
        }
        if !run.alike(&theirs, &ours) {
            differing.push(format!("{run}\n{}", difference(&theirs, &ours)));
        }
    }
    if differing.is_empty() { Ok(runs.len()) } else { bail!("{}", differing.join("\n")) }
}

/// A line of [`RUNS`].
struct Run {
    flag: Option<char>,
    tool: &'static str,
    args: String,
    input: Option<&'static str>,
}

impl Run {
    /// `None` for a comment.
    fn parse(line: &'static str) -> Option<Run> {
        let text = line.split('#').next()?.trim();
        let flag = text.chars().next().filter(|first| "~?+".contains(*first));
        let text = text.trim_start_matches(['~', '?', '+', ' ']);
        let (text, input) =
            text.split_once('<').map_or((text, None), |(text, input)| (text.trim(), Some(input.trim())));
        let (tool, args) = text.split_once(' ').unwrap_or((text, ""));
        (!tool.is_empty()).then_some(Run { flag, tool, args: args.to_owned(), input })
    }

    /// Whether the run is read-only.
    fn is_read_only(&self) -> bool {
        self.tool == "GetOffsetShell"
            || ["--describe", "--list", "describe"].iter().any(|word| self.args.contains(word))
    }

    /// Whether the run is a single-partition consumer, which commits nothing and ends on a timeout.
    fn is_timed(&self) -> bool {
        self.args.contains("--timeout-ms") && self.args.contains("--partition")
    }

    /// Returns both outcomes. A timed run is retried while they are not `alike` and one is a prefix of the other.
    fn in_time(
        &self,
        mut both: impl FnMut() -> Result<(ToolOutput, ToolOutput)>,
        alike: impl Fn(&ToolOutput, &ToolOutput) -> bool,
    ) -> Result<(ToolOutput, ToolOutput)> {
        for _ in 0..MAX_RETRIES {
            let (one, other) = both()?;
            let may_be_late = one.out.starts_with(&other.out) || other.out.starts_with(&one.out);
            if !(self.is_timed() && may_be_late) || alike(&one, &other) {
                return Ok((one, other));
            }
        }
        both()
    }

    /// The arguments for a server.
    fn arguments(&self, server: &Server, dir: &Path) -> Vec<String> {
        let names_server =
            ["{at}", "{server}", "{controller}"].iter().any(|placeholder| self.args.contains(placeholder));
        let placeholder = if names_server { "" } else { " {at}" };
        let at = format!("--bootstrap-server {}", server.addr());
        let args =
            format!("{}{placeholder}", self.args).replace("{at}", &at).replace("{dir}", &dir.display().to_string());
        let args = args.replace("{server}", &server.addr().to_string()).replace("{controller}", &controller(server));
        args.split_whitespace().map(str::to_owned).collect()
    }

    /// The standard input.
    fn input(&self, dir: &Path) -> Result<Stdio> {
        Ok(match self.input {
            Some(name) => fs::File::open(dir.join(name))?.into(),
            None => Stdio::null(),
        })
    }

    /// Runs Kafka's tool against a server and normalises the output.
    fn run_on(&self, tools: &mut Tools, server: &Server, dir: &Path) -> Result<ToolOutput> {
        let input = self.input.map_or(String::new(), |name| dir.join(name).display().to_string());
        let run_output = tools.run(self.tool, &input, &self.arguments(server, dir))?;
        let run_output = self.without_difference(run_output, server, dir);
        Ok(ToolOutput { out: self.without_unresolved_assignment(run_output.out), ..run_output })
    }

    /// Removes an empty first assignment under the consumer protocol. Java's consumer may report one if the heartbeat's
    /// topic ids arrive before the metadata that has their names.
    fn without_unresolved_assignment(&self, out: String) -> String {
        if !self.args.contains("--group-protocol consumer") {
            return out;
        }
        out.replace(&format!("{STARTUP}\n{EMPTY_ASSIGNMENT}"), STARTUP)
    }

    /// Removes server-specific values from the output.
    fn without_difference(&self, mut run_output: ToolOutput, server: &Server, dir: &Path) -> ToolOutput {
        run_output.err = run_output.err.split_inclusive('\n').filter(|line| !line.starts_with(CLAMP_WARNING)).collect();
        for text in [&mut run_output.out, &mut run_output.err] {
            *text = text.replace(&dir.display().to_string(), "{dir}");
            *text = plain(text, server.dir(), server.addr().port(), self.flag == Some('~'));
        }
        run_output
    }

    fn alike(&self, theirs: &ToolOutput, ours: &ToolOutput) -> bool {
        match self.flag {
            Some('?') => theirs.code == ours.code,
            Some('+') => served_ones(&theirs.out, &ours.out) == served_ones(&ours.out, &ours.out),
            _ => theirs == ours,
        }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flag = self.flag.unwrap_or(' ');
        let input = self.input.map(|name| format!("< {name}")).unwrap_or_default();
        f.write_str(format!("{flag} {} {} {input}", self.tool, self.args).trim())
    }
}

/// The address of a server's controller.
fn controller(server: &Server) -> String {
    let settings = fs::read_to_string(server.dir().join("server.properties")).unwrap_or_default();
    let voters = settings.lines().find_map(|line| line.strip_prefix("controller.quorum.voters=1@"));
    voters.unwrap_or_default().to_owned()
}

/// The lines of an API list, without those that `ours` marks as unsupported.
fn served_ones<'t>(text: &'t str, ours: &str) -> Vec<&'t str> {
    let name = |line: &str| line.split(':').next().unwrap_or_default().to_owned();
    let unserved: Vec<String> = ours.lines().filter(|line| line.contains("UNSUPPORTED")).map(name).collect();
    text.lines().filter(|line| !unserved.contains(&name(line))).map(|line| line.trim_end_matches(',')).collect()
}

/// Masks the server's directory and port, ids, timestamps and the stage of a timeout. With `numberless`, masks all
/// numbers.
fn plain(text: &str, dir: &Path, port: u16, numberless: bool) -> String {
    let text = TIMED_OUT.replace_all(text, "$1$2 timed out").replace(&dir.display().to_string(), "DIR");
    // The port's digits may also occur inside a timestamp.
    let port = Regex::new(&format!(r"\b{port}\b")).expect("a regular expression");
    let text = port.replace_all(&text, "PORT");
    let mut out = String::new();
    let is_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':');
    for line in text.lines().filter(|line| !line.trim_start().starts_with("at ")) {
        let mut rest = line;
        while let Some(first) = rest.chars().next() {
            let end = rest.find(|c| is_word(c) != is_word(first)).unwrap_or(rest.len());
            let (word, behind) = rest.split_at(end);
            out.push_str(&match is_word(first) {
                true => plain_word(word, numberless),
                // Column widths depend on the numbers.
                false if numberless => word.replace(' ', ""),
                false => word.to_owned(),
            });
            rest = behind;
        }
        out.push('\n');
    }
    out
}

fn plain_word(word: &str, numberless: bool) -> String {
    let is_number = |text: &str| !text.is_empty() && text.chars().all(|c| c.is_ascii_digit() || c == '.');
    let is_date = |text: &str| text.split('-').map(str::len).eq([4, 2, 2]) && text.split('-').all(is_number);
    let is_id = |text: &str| {
        text.len() == 22 && !text.contains('.') && text.chars().any(|c| c.is_ascii_digit() || c.is_ascii_uppercase())
    };
    // The controller's address.
    if let Some(port) = word.strip_prefix("127.0.0.1:") {
        return format!("ADDRESS{}", port.trim_start_matches(|c: char| c.is_ascii_digit()));
    }
    let plain: Vec<String> = word
        .split(':')
        .map(|part| match part {
            part if is_id(part) => "ID".to_owned(),
            part if is_number(part) && part.len() == 13 => "TIME".to_owned(),
            part if is_date(part) && numberless => "DATE".to_owned(),
            // A rate over zero elapsed time prints as `Infinity`.
            part if (is_number(part) || part == "Infinity") && numberless => "N".to_owned(),
            part => part.to_owned(),
        })
        .collect();
    plain.join(":")
}

fn difference(theirs: &ToolOutput, ours: &ToolOutput) -> String {
    let mut text = String::new();
    if theirs.code != ours.code {
        text += &format!("  exit code {}, Kafka's {}\n", ours.code, theirs.code);
    }
    for (theirs, ours) in [(&theirs.out, &ours.out), (&theirs.err, &ours.err)] {
        let (theirs, ours): (Vec<_>, Vec<_>) = (theirs.lines().collect(), ours.lines().collect());
        let without = |lines: &[&str], others: &[&str], sign: &str| -> String {
            lines.iter().filter(|line| !others.contains(line)).map(|line| format!("  {sign} {line}\n")).collect()
        };
        let lines = without(&theirs, &ours, "kafka ") + &without(&ours, &theirs, "milena");
        text += if lines.is_empty() && theirs != ours { "  the lines have another order\n" } else { &lines };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_of_the_same_call_are_equal_at_any_stage() {
        let call = "describeProducers(api=METADATA)";
        let tried = "deadlineMs=1798275787407, tries=912, nextAllowedTryMs=1798275787508) timed out at 1798275787408";
        for printed in [
            format!("Timed out waiting for a node assignment. Call: {call}"),
            format!("Timed out waiting to send the call. Call: {call}"),
            format!("Call(callName={call}, {tried} after 912 attempt(s)"),
        ] {
            let line = format!("Failed on leader: {printed}. Enable debug logging for additional detail.");
            let expected = format!("Failed on leader: {call} timed out. Enable debug logging for additional detail.\n");
            assert_eq!(plain(&line, Path::new("/server"), 27578, false), expected);
        }
    }

    #[test]
    fn only_the_first_assignment_of_the_consumer_protocol_may_be_empty() {
        let startup = r#"{"timestamp":1798868396279,"name":"startup_complete"}"#;
        let empty = r#"{"timestamp":1798868396966,"name":"partitions_assigned","partitions":[]}"#;
        let assigned = &*empty.replace("[]", r#"[{"topic":"lines","partition":0}]"#);
        let text = |events: &[&str]| plain(&events.join("\n"), Path::new("/server"), 27578, false);
        let (classic, consumer) = ("VerifiableConsumer", "VerifiableConsumer --group-protocol consumer");
        for (line, printed, compared) in [
            (consumer, [startup, empty, assigned], vec![startup, assigned]),
            (consumer, [startup, empty, empty], vec![startup, empty]),
            (consumer, [startup, assigned, empty], vec![startup, assigned, empty]),
            (classic, [startup, empty, assigned], vec![startup, empty, assigned]),
        ] {
            assert_eq!(Run::parse(line).unwrap().without_unresolved_assignment(text(&printed)), text(&compared));
        }
    }

    #[test]
    fn the_port_is_not_masked_inside_a_timestamp() {
        let text = "CreateTime:1798275787407 (id: 1, port: 27578)";
        assert_eq!(plain(text, Path::new("/server"), 27578, false), "CreateTime:TIME (id: 1, port: PORT)\n");
    }
}
