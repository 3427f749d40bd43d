//! `milena top`: a live view of throughput and lag.

mod sample;

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_cli::failure::{self, usage};
use milena_cli::output::{Format, Output, Table, print_raw, warn};
use milena_cli::signal::Signal;
use milena_cli::{connect, output};
use milena_client::Admin;
use milena_operations::last_writes::LastWrites;
use milena_operations::time;
use serde_json::json;

use self::sample::Sample;

/// Arguments of `milena top`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// Shows only these topics or patterns, and their groups
    topics: Vec<String>,
    /// Shows a row for each partition instead of each topic
    #[arg(long)]
    partitions: bool,
    /// The pause between updates
    #[arg(long, short, value_name = "DURATION", default_value = "2s", value_parser = interval)]
    interval: Duration,
    /// Exits after this many updates
    #[arg(long, short, value_name = "COUNT")]
    count: Option<u64>,
}

fn interval(text: &str) -> Result<Duration, &'static str> {
    time::duration(text).ok().filter(|pause| pause.as_millis() > 0).ok_or("expected a duration such as 500ms or 5s")
}

/// Prints updates until `--count` or a signal.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    if arguments.at.format() == Format::Yaml {
        return Err(usage!("-o yaml: not supported; use -o json for one object per line"));
    }
    arguments.at.with_admin(async |admin| {
        tokio::select! {
            outcome = watch(admin, arguments) => outcome.map(|()| ExitCode::SUCCESS),
            _ = Signal::shutdown_requested() => Ok(ExitCode::SUCCESS),
        }
    })
}

async fn watch(admin: &Admin, arguments: &Arguments) -> Result<()> {
    let output = arguments.at.output();
    let is_screen = output.is_table() && io::stdout().is_terminal();
    let mut before = Sample::read(admin, &arguments.topics).await?;
    let mut last_writes = LastWrites::default();
    let mut render = async |now: &Sample, before: &Sample| {
        let shown = if is_screen { console::Term::stdout().size().0.into() } else { usize::MAX };
        if !(arguments.partitions && output.is_table()) {
            last_writes.read(admin, now.busiest_topics(before, shown)).await;
        }
        let partitions = arguments.partitions.then(|| now.partition_table(before));
        frame(now, [now.topic_table(before, &last_writes), now.group_table(before)], partitions, output, is_screen)
    };
    if is_screen {
        print_raw(&render(&before, &before).await);
    }
    for _ in 0..arguments.count.unwrap_or(u64::MAX) {
        tokio::time::sleep(arguments.interval).await;
        let now = match Sample::read(admin, &arguments.topics).await {
            Err(error) if arguments.count.is_none() => {
                warn(&failure::message(&error));
                continue;
            }
            other => other?,
        };
        let text = render(&now, &before).await;
        let mut out = io::stdout();
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            written => written.context("standard output")?,
        }
        before = now;
    }
    Ok(())
}

fn frame(
    now: &Sample,
    [topics, groups]: [Table; 2],
    partitions: Option<Table>,
    output: Output,
    is_screen: bool,
) -> String {
    if !output.is_table() {
        let mut object = json!({
            "timestamp": now.timestamp,
            "topics": topics.value(),
            "groups": groups.value(),
            "unavailable_partitions": now.unavailable(),
        });
        if let Some(partitions) = partitions {
            object["partitions"] = partitions.value();
        }
        return format!("{}\n", output::escape(&object.to_string()));
    }
    let sum = |table: &Table, column| table.column(column).filter_map(|it| it.as_f64()).fold(0.0, |sum, it| sum + it);
    let rate = sum(&topics, "records_per_second");
    let lag = match sum(&groups, "lag") {
        lag if now.unknown_lags() == 0 => lag.to_string(),
        lag if lag > 0.0 => format!("at least {lag}"),
        _ => "unknown".to_owned(),
    };
    let mut title = format!("{}  {rate:.1} records/s, total lag {lag}", time::format(now.timestamp));
    if now.unavailable() > 0 {
        title += &format!(", {} unavailable", output::counted(now.unavailable() as u64, "partition", "partitions"));
    }
    let [topics, groups] = [partitions.unwrap_or(topics), groups].map(|table| table.text(output.has_colours()));
    match is_screen {
        true => screen(&title, &topics, &groups, console::Term::stdout().size()),
        false => format!("{title}\n\n{topics}\n{groups}\n"),
    }
}

/// Overwrites the screen from its top. Each table gets half of the rows, and those that the other does not need.
fn screen(title: &str, topics: &str, groups: &str, (height, width): (u16, u16)) -> String {
    // The title, two gaps and the cursor take a row each.
    let rows = usize::from(height).saturating_sub(4);
    let for_topics = topics.lines().count().min(rows - groups.lines().count().min(rows / 2));
    let mut lines = vec![title.to_owned()];
    for (table, limit) in [(topics, for_topics), (groups, rows - for_topics)] {
        let count = table.lines().count();
        let shown = if count > limit { limit.saturating_sub(1) } else { count };
        lines.push(String::new());
        lines.extend(table.lines().take(shown).map(str::to_owned));
        lines.extend((shown < count).then(|| format!("and {} more", count - shown)));
    }
    let fitted = lines.iter().map(|line| console::truncate_str(line, usize::from(width.max(2)) - 1, "…") + "\x1b[K\n");
    format!("\x1b[H{}\x1b[J", String::from_iter(fitted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_are_cut_to_the_screen() {
        let text = screen("a very long title", "T\na\nb\nc\nd\ne\n", "G\nx\n", (10, 12));
        assert_eq!(console::strip_ansi_codes(&text), "a very lon…\n\nT\na\nb\nand 3 more\n\nG\nx\n");
    }
}
