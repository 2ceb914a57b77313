//! The report in Markdown: a summary, charts, and a table for each scenario.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::bench::{Finding, FindingState};
use crate::chart::{Chart, ChartBar};
use crate::measure::{MainFigure, Metric, Spread, ratio, spread};
use crate::scenarios::{CHANGING, NGINX, QUIET, ScenarioKind, TROOP, packaged};

/// The scenarios in the chart of CPU time.
const CHARTED: [&str; 5] = ["plain", "tls", "http2", "grpc", "key-auth-rate-limiting"];

/// The introduction of the report.
pub struct ReportHeader {
    /// `2026-01-31`
    pub date: String,
    /// Lines of a list.
    pub facts: Vec<String>,
    pub command: String,
}

/// Writes `<folder>/<name>.md` and its charts. Returns the path of the page.
pub fn write(
    folder: &Path,
    name: &str,
    preface: &ReportHeader,
    findings: &[Finding],
) -> Result<PathBuf> {
    fs::create_dir_all(folder)?;
    let mut pictures = Vec::new();
    for (kind, chart) in charts(findings) {
        let file = format!("{name}-{kind}.svg");
        fs::write(folder.join(&file), chart.svg())?;
        pictures.push((chart.title, file));
    }
    let page = folder.join(format!("{name}.md"));
    fs::write(&page, render(preface, findings, &pictures))?;
    Ok(page)
}

fn render(preface: &ReportHeader, findings: &[Finding], pictures: &[(String, String)]) -> String {
    let mut out = format!("# Load test of {}\n\n", preface.date);
    for fact in &preface.facts {
        let _ = writeln!(out, "- {fact}");
    }
    let _ = write!(out, "\n```sh\n{}\n```\n\n", preface.command);
    out.push_str(
        "CPU is that of all threads of a gateway (`/proc/PID/task/*/schedstat`) for each request. \
         Ratios are those of one round; shown are the median of the rounds and, in parentheses, \
         its 95% confidence interval, or the range of up to eight rounds. Counts of faults are \
         those of the worst round. `generator µs` is the CPU of the load generator for each \
         request: where `CPU in use` is near 100 %, the gateway was the bottleneck and not the \
         generator.\n\n\
         Memory is that of all processes of a gateway. Resident memory includes the mapped pages \
         of the program, and counts a page once for each process. Anonymous memory is what no \
         file on a disk backs, including shared memory.\n\n",
    );
    summary(&mut out, findings);
    for (title, file) in pictures {
        let _ = write!(out, "![{title}]({file})\n\n");
    }
    for finding in findings {
        scenario(&mut out, finding);
    }
    out
}

/// The first table, which has the main figures of all scenarios.
fn summary(out: &mut String, findings: &[Finding]) {
    out.push_str("## Summary\n\n| scenario | figure | measured | package |\n|---|---|---|---|\n");

    for finding in findings {
        for figure in finding.scenario.figures {
            let measured = match &finding.state {
                FindingState::NotAvailable(_) => "not available".to_owned(),
                FindingState::Failed(_) => "**failed**".to_owned(),
                FindingState::Measured => summary_cell(figure, finding),
            };
            let of_package = MainFigure {
                subject: packaged(figure.subject),
                over: figure.over.map(packaged),
                ..*figure
            };
            let package = summary_cell(&of_package, finding);

            let _ = writeln!(
                out,
                "| {} | {} | {measured} | {package} |",
                finding.scenario.name, figure.what
            );
        }
    }
    out.push('\n');
}

/// The value of a figure in the summary, or a dash if it wasn't measured.
fn summary_cell(figure: &MainFigure, finding: &Finding) -> String {
    let Some(measured) = figure.measured(&finding.rounds) else {
        return "-".to_owned();
    };
    let digits = figure.over.map_or(figure.metric.digits(), |_| 2);

    // The median would hide a fault that happens in only a few rounds.
    if figure.metric.only_when_wrong() {
        format!("{:.digits$}", measured.max)
    } else {
        shown(measured, digits)
    }
}

fn shown(spread: Spread, digits: usize) -> String {
    let (median, (low, high)) = (spread.median, spread.interval);
    if low == high {
        format!("{median:.digits$}")
    } else {
        format!("{median:.digits$} ({low:.digits$} to {high:.digits$})")
    }
}

/// The section of a scenario.
fn scenario(out: &mut String, finding: &Finding) {
    let _ = write!(
        out,
        "## {}\n\n{}.\n\n",
        finding.scenario.name, finding.scenario.title
    );
    match &finding.state {
        FindingState::Measured => {}
        FindingState::NotAvailable(why) => {
            let _ = write!(out, "Not available: {why}\n\n");
        }
        FindingState::Failed(why) => {
            let _ = write!(out, "Failed: {why}\n\n");
        }
    }
    let subjects = in_order(finding);
    let all: BTreeSet<Metric> = finding
        .rounds
        .iter()
        .flat_map(|round| round.values().flat_map(|sample| sample.keys().copied()))
        .collect();
    let mut columns = Vec::new();
    for metric in all {
        let is_positive = subjects.iter().any(|subject| {
            spread(&finding.rounds, metric, subject).is_some_and(|spread| spread.max > 0.0)
        });
        if is_positive || !metric.only_when_wrong() {
            columns.push(metric);
        }
    }
    if !columns.is_empty() {
        let compare = columns.contains(&Metric::CpuUs) && subjects.contains(&NGINX);
        let heads: Vec<&str> = columns.iter().map(|metric| metric.label()).collect();
        let _ = writeln!(
            out,
            "| |{} {} |",
            if compare { " CPU / nginx |" } else { "" },
            heads.join(" | ")
        );
        let _ = writeln!(
            out,
            "|---|{}{}",
            if compare { "---|" } else { "" },
            "---|".repeat(columns.len())
        );
        for subject in &subjects {
            let mut cells = Vec::new();
            if compare {
                cells.push(
                    ratio(&finding.rounds, Metric::CpuUs, subject, NGINX)
                        .map_or("-".to_owned(), |s| shown(s, 2)),
                );
            }
            cells.extend(columns.iter().map(|metric| {
                let spread = spread(&finding.rounds, *metric, subject);
                spread.map_or("-".to_owned(), |s| {
                    let figure = if metric.only_when_wrong() {
                        s.max
                    } else {
                        s.median
                    };
                    format!("{figure:.*}", metric.digits())
                })
            }));
            let _ = writeln!(out, "| {subject} | {} |", cells.join(" | "));
        }
        out.push('\n');
    }
    for note in &finding.notes {
        let _ = writeln!(out, "- {note}");
    }
    let rounds = finding.rounds.len();
    let _ = write!(
        out,
        "- {rounds} round{}, {:.0} s\n\n",
        if rounds == 1 { "" } else { "s" },
        finding.took.as_secs_f64()
    );
}

/// The subjects in the order of the report: Troop comes last.
fn in_order(finding: &Finding) -> Vec<&'static str> {
    let names: BTreeSet<&'static str> = finding
        .rounds
        .iter()
        .flat_map(|round| round.keys().copied())
        .collect();
    let mut names: Vec<&'static str> = names.into_iter().collect();
    names.sort_by_key(|name| {
        (
            name.starts_with(TROOP),
            *name != NGINX,
            *name == CHANGING,
            *name,
        )
    });
    names
}

/// A bar with the median of some figures and its interval.
fn item(label: String, spread: Spread, own: bool) -> ChartBar {
    ChartBar {
        label,
        value: spread.median,
        range: Some(spread.interval),
        own,
    }
}

/// The charts, with the suffixes of their file names.
fn charts(findings: &[Finding]) -> Vec<(&'static str, Chart)> {
    let mut charts = Vec::new();
    let mut items = Vec::new();
    for finding in findings
        .iter()
        .filter(|f| CHARTED.contains(&f.scenario.name))
    {
        for subject in in_order(finding)
            .into_iter()
            .filter(|s| *s != NGINX && !s.contains(','))
        {
            if let Some(s) = ratio(&finding.rounds, Metric::CpuUs, subject, NGINX) {
                let label = format!("{}: {subject}", finding.scenario.name);
                items.push(item(label, s, [TROOP, packaged(TROOP)].contains(&subject)));
            }
        }
    }
    if !items.is_empty() {
        let title = "CPU for each request, of nginx's (less is better)".to_owned();
        charts.push((
            "cpu",
            Chart {
                title,
                unit: String::new(),
                items,
                mark: Some(1.0),
            },
        ));
    }
    let mut items = Vec::new();
    for finding in findings
        .iter()
        .filter(|f| f.scenario.name.starts_with("routes-"))
    {
        for subject in in_order(finding) {
            if let Some(s) = spread(&finding.rounds, Metric::Rate, subject) {
                let label = format!("{}: {subject}", finding.scenario.name);
                items.push(item(label, s, [TROOP, packaged(TROOP)].contains(&subject)));
            }
        }
    }
    if !items.is_empty() {
        let title = "Requests a second with many routes (more is better)".to_owned();
        charts.push((
            "routes",
            Chart {
                title,
                unit: "/s".to_owned(),
                items,
                mark: None,
            },
        ));
    }
    let mut items = Vec::new();
    for finding in findings
        .iter()
        .filter(|f| f.scenario.kind == ScenarioKind::Changing)
    {
        for (metric, what) in [
            (Metric::P50, "p50"),
            (Metric::P99, "p99"),
            (Metric::P999, "p99.9"),
        ] {
            for subject in [QUIET, CHANGING] {
                if let Some(s) = spread(&finding.rounds, metric, subject) {
                    let label = format!("{what}: {subject}");
                    items.push(item(label, s, subject == CHANGING));
                }
            }
        }
    }
    if !items.is_empty() {
        let title = "Latency at 10,000 routes, without and with 100 changes a second".to_owned();
        charts.push((
            "changes",
            Chart {
                title,
                unit: "ms".to_owned(),
                items,
                mark: None,
            },
        ));
    }
    charts
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measure::{Round, Sample};
    use crate::scenarios::scenario;

    fn finding(name: &str, state: FindingState, rounds: Vec<Round>) -> Finding {
        Finding {
            scenario: scenario(name).expect("a row"),
            state,
            rounds,
            notes: vec!["a note".to_owned()],
            took: Duration::from_secs(3),
        }
    }

    fn sample(cpu: f64, rate: f64) -> Sample {
        Sample::from([
            (Metric::CpuUs, cpu),
            (Metric::Rate, rate),
            (Metric::Failed, 0.0),
        ])
    }

    /// Three rounds, in which nginx takes 10 µs for each request.
    fn measured() -> Finding {
        let rounds = [8.0, 9.0, 9.9].map(|troop| {
            Round::from([
                ("nginx", sample(10.0, 100.0)),
                ("troop", sample(troop, 125.0)),
            ])
        });
        finding("plain", FindingState::Measured, rounds.to_vec())
    }

    #[test]
    fn a_report_has_a_summary_and_a_table_for_each_scenario() {
        let preface = ReportHeader {
            date: "2026-01-31".to_owned(),
            facts: vec!["CPU: x".to_owned()],
            command: "cargo run".to_owned(),
        };
        let findings = [
            measured(),
            finding(
                "tls",
                FindingState::NotAvailable("no listener".to_owned()),
                vec![],
            ),
            finding("sse", FindingState::Measured, vec![]),
        ];
        let page = render(
            &preface,
            &findings,
            &[("A chart".to_owned(), "x.svg".to_owned())],
        );
        for line in [
            "- CPU: x",
            "| plain | CPU, of nginx's | 0.90 (0.80 to 0.99) | - |",
            "| plain | anonymous memory, MB | - | - |",
            "| tls | CPU, of nginx's TLS | not available | - |",
            "| sse | anonymous memory of a stream, KB | - | - |",
            "| | CPU / nginx | CPU µs | requests/s |",
            "| nginx | 1.00 | 10.0 | 100 |",
            "| troop | 0.90 (0.80 to 0.99) | 9.0 | 125 |",
            "Not available: no listener",
            "![A chart](x.svg)",
        ] {
            assert!(page.contains(line), "{line}\n{page}");
        }
    }

    #[test]
    fn the_summary_shows_a_fault_that_happened_in_only_one_round() {
        let rounds = [0.0, 3.0, 0.0]
            .map(|broken| Round::from([("troop", Sample::from([(Metric::Failed, broken)]))]));
        let findings = [finding("sse", FindingState::Measured, rounds.to_vec())];

        let mut table = String::new();
        summary(&mut table, &findings);

        let row = "| sse | streams that broke | 3 | - |";
        assert!(table.contains(row), "{table}");
    }

    #[test]
    fn a_report_is_written_with_its_charts() {
        let directory = tempfile::tempdir().expect("a directory");
        let preface = ReportHeader {
            date: "2026-01-31".to_owned(),
            facts: vec![],
            command: String::new(),
        };
        let page = write(directory.path(), "2026-01-31", &preface, &[measured()]).expect("written");
        assert!(page.ends_with("2026-01-31.md"));
        let svg = fs::read_to_string(directory.path().join("2026-01-31-cpu.svg")).expect("a chart");
        assert!(svg.contains("plain: troop"));
    }
}
