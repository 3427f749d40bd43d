//! `cargo xtask bench --chart`: draws the CPU time of recorded runs, relative to Apache Kafka's.

use std::fmt::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::rounds::median;
use super::warm_up::is_warm;

/// The values of a run's `per` that are CPU time.
const CPU_FIGURES: [&str; 5] = ["us_per_record", "us_per_request", "cpu_s_per_gb", "server_cores", "cpu_without_jit"];
const SERVERS: [(&str, &str); 3] = [("kafka", "Apache Kafka"), ("milena", "Milena"), ("floor", "baseline (only I/O)")];
/// The layout, in pixels.
const MARGIN: usize = 16;
const PANEL_WIDTH: usize = 420;
const LABEL_WIDTH: usize = 130;
const MAX_BAR_WIDTH: f64 = 240.0;
const TOP: usize = 100;
const ROW_HEIGHT: usize = 48;
const BAR_HEIGHT: usize = 12;
/// The chart has its own background, because a page's theme can differ from the browser's.
const STYLE: &str = "
text { font: 13px system-ui, sans-serif; fill: #1f2328 } .title { font-weight: 600 } .value { font-size: 11px }
.page { fill: #fff } .kafka { fill: #b6bec8 } .milena { fill: #0b68cb } .floor { fill: #e69f00 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .page { fill: #0d1117 } .kafka { fill: #545d68 } .milena { fill: #58a6ff }
}
";

#[derive(Debug, PartialEq)]
struct Row<'a> {
    cell: &'a str,
    is_cluster: bool,
    /// The median ratio of each of [`SERVERS`] that ran.
    ratios: [Option<f64>; 3],
}

/// The chart of the runs in these files, as SVG.
pub(super) fn of(files: &[PathBuf]) -> Result<String> {
    let mut runs = Vec::new();
    for file in files {
        let name = || file.display().to_string();
        for line in std::fs::read_to_string(file).with_context(name)?.lines() {
            runs.push(serde_json::from_str(line).with_context(name)?);
        }
    }
    let rows = rows(&runs);
    ensure!(!rows.is_empty(), "no cell has the CPU time of Milena and of a warm Apache Kafka");
    draw(&rows)
}

/// The CPU figure of a run that counts.
fn cpu(run: &Value) -> Option<f64> {
    run[run["per"].as_str().filter(|per| CPU_FIGURES.contains(per) && run["round"] != 0)?].as_f64()
}

/// The cells in the order of their first runs.
fn rows(runs: &[Value]) -> Vec<Row<'_>> {
    let mut cells = Vec::new();
    for cell in runs.iter().filter_map(|run| run["cell"].as_str()) {
        if !cells.contains(&cell) {
            cells.push(cell);
        }
    }
    cells.into_iter().filter_map(|cell| row(cell, runs)).collect()
}

/// The latest comparison of a cell with Apache Kafka, unless that was cold.
fn row<'a>(cell: &'a str, runs: &[Value]) -> Option<Row<'a>> {
    let of = |server: &'static str| {
        runs.iter().filter(move |run| run["cell"] == cell && run["server"] == server && cpu(run).is_some())
    };
    let latest = of("kafka").max_by_key(|run| run["session"].as_u64())?;
    let of = |server| of(server).filter(|run| run["session"] == latest["session"]);
    if !is_warm(of("kafka")) {
        eprintln!("{cell} is left out: Apache Kafka was not warm");
        return None;
    }
    let ratios = SERVERS.map(|(server, _)| {
        let ratio = |run: &Value| Some(cpu(run)? / cpu(of("kafka").find(|base| base["round"] == run["round"])?)?);
        let mut ratios = of(server).filter_map(ratio).peekable();
        ratios.peek().is_some().then(|| median(ratios))
    });
    of("milena").next().map(|_| Row { cell, is_cluster: latest["nodes"] == 3, ratios })
}

fn draw(rows: &[Row<'_>]) -> Result<String> {
    let (cluster, single): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.is_cluster);
    let height = TOP + ROW_HEIGHT * single.len().max(cluster.len());
    let mut panels = vec![("One node", single), ("Three nodes", cluster)];
    panels.retain(|(_, rows)| !rows.is_empty());
    let width = MARGIN + PANEL_WIDTH * panels.len();
    let scale = MAX_BAR_WIDTH / rows.iter().flat_map(|row| row.ratios).flatten().fold(1.0, f64::max);
    let title = "CPU time relative to Kafka; shorter is better";
    let mut svg = String::new();
    let size = format!(r#"width="{width}" height="{height}""#);
    writeln!(svg, r#"<svg xmlns="http://www.w3.org/2000/svg" role="img" {size} viewBox="0 0 {width} {height}">"#)?;
    writeln!(svg, r#"<title>{title}</title><style>{STYLE}</style><rect class="page" {size} rx="6"/>"#)?;
    svg += &text("title", MARGIN, 26, title);
    let drawn = SERVERS.iter().enumerate().filter(|(at, _)| rows.iter().any(|row| row.ratios[*at].is_some()));
    for (x, (_, (server, label))) in (MARGIN..).step_by(LABEL_WIDTH).zip(drawn) {
        svg += &bar(server, x, 40, BAR_HEIGHT as f64);
        svg += &text("label", x + 18, 50, label);
    }
    for (left, (heading, rows)) in (MARGIN..).step_by(PANEL_WIDTH).zip(panels) {
        svg += &text("title", left, TOP - 14, heading);
        for (top, row) in (TOP..).step_by(ROW_HEIGHT).zip(rows) {
            svg += &text("label", left, top + 22, row.cell);
            for ((y, (server, _)), ratio) in (top..).step_by(BAR_HEIGHT).zip(SERVERS).zip(row.ratios) {
                let Some(ratio) = ratio else { continue };
                let x = left + LABEL_WIDTH;
                let decimals = if ratio < 0.01 { 3 } else { 2 };
                svg += &bar(server, x, y, ratio * scale);
                svg += &text("value", x + (ratio * scale) as usize + 5, y + 10, &format!("{ratio:.decimals$}"));
            }
        }
    }
    Ok(svg + "</svg>\n")
}

fn bar(class: &str, x: usize, y: usize, width: f64) -> String {
    format!(r#"<rect class="{class}" x="{x}" y="{y}" width="{width:.1}" height="{}"/>"#, BAR_HEIGHT - 1)
}

fn text(class: &str, x: usize, y: usize, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!(r#"<text class="{class}" x="{x}" y="{y}">{content}</text>"#) + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_latest_counted_runs_against_a_warm_jvm_are_drawn() {
        let round = |cell: &str, session: u32, number: u32, cost: f64, is_cold: bool| {
            [("milena", cost), ("kafka", 8.0)].map(|(server, cost)| {
                json!({
                    "cell": cell, "session": session, "round": number, "server": server,
                    "per": "us_per_record", "us_per_record": cost, "cold": is_cold,
                })
            })
        };
        let runs = [
            round("warm", 1, 1, 6.0, false),
            round("warm", 2, 0, 7.0, false),
            round("warm", 2, 1, 2.0, false),
            round("cold", 2, 1, 1.0, true),
        ];
        let rows = rows(runs.as_flattened());
        assert_eq!(rows, [Row { cell: "warm", is_cluster: false, ratios: [Some(1.0), Some(0.25), None] }]);
        assert!(draw(&rows).unwrap().contains(r#"width="60.0""#));
    }
}
