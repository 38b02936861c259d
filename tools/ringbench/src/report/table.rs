//! The table of a section, which the terminal and the page share.

use ringd_input::terminal;
use serde_json::Value;

use super::results::{Candidate, DISK_COMMAND, SETTINGS, Section, list, text};
use crate::output;

/// A number in a result: its name, its JSON pointer, and the factor that gives the unit of the name.
struct Figure(&'static str, &'static str, f64, Better);

#[derive(Clone, Copy, PartialEq)]
enum Better {
    Higher,
    Lower,
}

const LOAD_FIGURES: [Figure; 16] = [
    Figure("requests/s", "/requests_per_second", 1.0, Better::Higher),
    Figure("p50 ms", "/latency_us/p50", 1e-3, Better::Lower),
    Figure("p99 ms", "/latency_us/p99", 1e-3, Better::Lower),
    Figure("p99.9 ms", "/latency_us/p99.9", 1e-3, Better::Lower),
    Figure("max ms", "/latency_us/max", 1e-3, Better::Lower),
    Figure("p99 of reads ms", "/groups/reads/latency_us/p99", 1e-3, Better::Lower),
    Figure("p99 of writes ms", "/groups/writes/latency_us/p99", 1e-3, Better::Lower),
    Figure("p99 of watches ms", "/watch_delay_us/p99", 1e-3, Better::Lower),
    Figure("p99 of events ms", "/event_delay_us/p99", 1e-3, Better::Lower),
    Figure("longest stall ms", "/longest_stall/seconds", 1e3, Better::Lower),
    Figure("errors", "/errors/total", 1.0, Better::Lower),
    Figure("unsent", "/unsent", 1.0, Better::Lower),
    Figure("lost leases", "/lost_leases", 1.0, Better::Lower),
    Figure("registration s", "/registered_seconds", 1.0, Better::Lower),
    Figure("server CPU µs/request", "/server_cpu_us_per_request", 1.0, Better::Lower),
    Figure("server cores", "/server_cores", 1.0, Better::Lower),
];

const DISK_FIGURES: [Figure; 8] = [
    Figure("ringd's sync p50 ms", "/summary/ringd_sync_p50_us", 1e-3, Better::Lower),
    Figure("ringd's sync p99 ms", "/summary/ringd_sync_p99_us", 1e-3, Better::Lower),
    Figure("etcd's sync p99 ms", "/summary/etcd_sync_p99_us", 1e-3, Better::Lower),
    Figure("long writes MB/s", "/summary/bytes_per_second", 1e-6, Better::Higher),
    Figure("writes/s, 1 client", "/summary/one_client_writes_per_second", 1.0, Better::Higher),
    Figure("writes/s, 256 clients", "/summary/many_clients_writes_per_second", 1.0, Better::Higher),
    Figure("longest stall ms", "/longest_stall/seconds", 1e3, Better::Lower),
    Figure("time in stalls %", "/summary/stalled_percent", 1.0, Better::Lower),
];

const VERDICTS: [(&str, &str); 3] = [
    ("good enough for ringd", "/summary/good_for_ringd"),
    ("good enough for etcd", "/summary/good_for_etcd"),
    ("supported", "/is_supported"),
];

/// The fields that say what was measured.
const PLACES: [&str; 5] = ["target", "dir", "device", "model", "file_system"];

/// The values of a figure in all rounds.
#[derive(Clone, Copy)]
struct Spread {
    rounds: usize,
    min: f64,
    median: f64,
    max: f64,
}

impl Spread {
    fn of(candidate: &Candidate, Figure(_, pointer, factor, _): &Figure) -> Option<Self> {
        let values = candidate.rounds.iter().filter_map(|round| Some(round.pointer(pointer)?.as_f64()? * factor));
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);

        let (rounds, min, max) = (values.len(), *values.first()?, *values.last()?);
        Some(Self { rounds, min, median: values[(rounds - 1) / 2].midpoint(values[rounds / 2]), max })
    }

    fn text(self) -> String {
        let [min, median, max] = [self.min, self.median, self.max].map(number);
        if min == max { median } else { format!("{median} ({min} to {max})") }
    }

    fn compare(self, base: Spread, better: Better) -> String {
        if self.min == base.max && self.max == base.min {
            return "equal".to_owned();
        }

        let ratio = (base.median > 0.0).then(|| format!("{}×", number(self.median / base.median)));
        let judgement = match self.min <= base.max && base.min <= self.max {
            true => Some("within the spread"),
            false if self.rounds.min(base.rounds) == 1 => None,
            false if (self.median > base.median) == (better == Better::Higher) => Some("better"),
            false => Some("worse"),
        };
        ratio.as_deref().into_iter().chain(judgement).collect::<Vec<_>>().join(", ")
    }
}

/// Three significant digits, or all digits before the point.
pub fn number(value: f64) -> String {
    let decimals = (2.0 - value.abs().log10().floor()).clamp(0.0, 6.0) as usize;
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

/// A cell of a candidate, and its comparison with the first candidate.
pub type Cell = (String, String);

pub struct Table<'a> {
    pub section: &'a Section,
    /// Each row has a name, and a cell for each candidate.
    pub figures: Vec<(String, Vec<Cell>)>,
    pub conditions: Vec<(String, Vec<Cell>)>,
    pub notes: Vec<String>,
}

fn is_valid(candidate: &Candidate) -> bool {
    candidate.rounds.iter().all(|round| list(&round["problems"]).is_empty())
}

/// The different values of all rounds.
fn distinct(candidate: &Candidate, value: impl Fn(&Value) -> Option<String>) -> Option<String> {
    let mut values: Vec<String> = candidate.rounds.iter().filter_map(value).collect();
    values.sort();
    values.dedup();
    (!values.is_empty()).then(|| values.join(", "))
}

impl<'a> Table<'a> {
    pub fn new(section: &'a Section) -> Self {
        let candidates = &section.candidates;
        // A row is left out if no candidate has a value.
        let row = |name: &str, cells: Vec<Option<Cell>>| {
            let is_known = cells.iter().any(Option::is_some);
            let cells = cells.into_iter().map(|cell| cell.unwrap_or(("-".to_owned(), String::new())));
            is_known.then(|| (name.replace('_', " "), cells.collect()))
        };
        let text_row = |name: &str, cell: &dyn Fn(&Candidate) -> Option<String>| {
            row(name, candidates.iter().map(|candidate| Some((cell(candidate)?, String::new()))).collect())
        };

        let known: &[Figure] = if section.command == DISK_COMMAND { &DISK_FIGURES } else { &LOAD_FIGURES };
        let figures = known.iter().filter_map(|figure| {
            let base = Spread::of(&candidates[0], figure).filter(|_| is_valid(&candidates[0]));
            let cells = candidates.iter().enumerate().map(|(at, candidate)| {
                let (spread, base) = (Spread::of(candidate, figure)?, base.filter(|_| at > 0 && is_valid(candidate)));
                Some((spread.text(), base.map(|base| spread.compare(base, figure.3)).unwrap_or_default()))
            });
            row(figure.0, cells.collect())
        });
        let verdicts =
            VERDICTS.iter().filter_map(|(name, pointer)| text_row(name, &|candidate| verdict(candidate, pointer)));

        let fields = PLACES
            .iter()
            .chain(&SETTINGS)
            .filter_map(|field| text_row(field, &|candidate| distinct(candidate, |round| text(&round[field]))));
        let runs = [
            text_row("ringbench version", &|candidate| distinct(candidate, |round| text(&round["version"]))),
            text_row("seconds", &|candidate| distinct(candidate, |round| round["seconds"].as_f64().map(number))),
            text_row("date", &|candidate| {
                distinct(candidate, |round| Some(round["date"].as_str()?.get(..10)?.to_owned()))
            }),
            text_row("rounds", &|candidate| Some(candidate.rounds.len().to_string())),
        ];

        let (figures, conditions) =
            (figures.chain(verdicts).collect(), fields.chain(runs.into_iter().flatten()).collect());
        Self { section, figures, conditions, notes: notes(section) }
    }

    pub fn title(&self) -> String {
        format!("ringbench {}", self.section.command)
    }

    pub fn text(&self) -> String {
        let names = self.section.candidates.iter().map(|candidate| (candidate.name.clone(), String::new()));
        let header = (self.title(), names.collect());
        let rows: Vec<Vec<String>> = std::iter::once(&header)
            .chain(&self.figures)
            .chain(&self.conditions)
            .map(|(name, cells)| {
                let cells = cells.iter().flat_map(|(value, comparison)| [value, comparison]);
                std::iter::once(name).chain(cells).map(|cell| terminal::item(cell).into_owned()).collect()
            })
            .collect();

        let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..rows[0].len()).map(width).collect();
        let lines = rows.iter().map(|row| {
            let cells = row.iter().zip(&widths).filter(|(_, width)| **width > 0);
            let padded = cells.map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.chars().count()));
            padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        });

        let notes = self.notes.iter().map(|note| format!("* {}", terminal::item(note)));
        output::lines(&lines.chain(notes).collect::<Vec<_>>())
    }
}

fn verdict(candidate: &Candidate, pointer: &str) -> Option<String> {
    let verdicts: Vec<bool> = candidate.rounds.iter().filter_map(|round| round.pointer(pointer)?.as_bool()).collect();
    Some(match (verdicts.iter().filter(|verdict| **verdict).count(), verdicts.len()) {
        (_, 0) => return None,
        (0, _) => "no".to_owned(),
        (good, all) if good == all => "yes".to_owned(),
        (good, all) => format!("in {good} of {all} rounds"),
    })
}

fn notes(Section { candidates, .. }: &Section) -> Vec<String> {
    let mut notes = Vec::new();
    for Candidate { name, rounds, .. } in candidates {
        for (number, round) in (1..).zip(rounds) {
            let problems = list(&round["problems"]).iter().filter_map(text);
            notes.extend(
                problems.map(|problem| {
                    format!("Round {number} of {name} is invalid, so there is no comparison: {problem}")
                }),
            );
            if let Some(seconds) = round["slowdown"]["seconds"].as_u64() {
                notes.push(format!(
                    "In round {number} of {name}, the disk slowed down after {seconds} s, as when burst credits end."
                ));
            }
        }
    }

    let differs = |field: &&&str| {
        candidates.iter().any(|other| text(&other.rounds[0][field]) != text(&candidates[0].rounds[0][field]))
    };
    let differences: Vec<String> = SETTINGS.iter().filter(differs).map(|field| field.replace('_', " ")).collect();
    if !differences.is_empty() {
        notes.push(format!("The loads differ in: {}.", differences.join(", ")));
    }

    if candidates.iter().any(|candidate| candidate.rounds.len() > 1) {
        notes.push(
            "A figure is the median of the rounds, with their range. Ranges that overlap are within the spread."
                .to_owned(),
        );
    }
    if candidates.len() > 1 {
        notes.push(format!("The factors compare with {}.", candidates[0].name));
        if candidates.iter().any(|candidate| candidate.rounds.len() < 3) {
            notes.push("With fewer than three rounds, a difference may be chance. Repeat the runs in turns, each with its --label.".to_owned());
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::super::results::add;
    use super::*;

    /// The cells of the rate, for results with these labels and rates. Each field of `last` is set in the last result.
    fn rates(rounds: &[(&str, u32)], last: &[(&str, Value)]) -> Vec<String> {
        let mut sections = Vec::new();
        for (at, (label, rate)) in rounds.iter().enumerate() {
            let mut result =
                json!({"command": "put", "target": "t", "seconds": 1, "label": label, "requests_per_second": rate});
            last.iter().filter(|_| at + 1 == rounds.len()).for_each(|(field, value)| result[field] = value.clone());
            add(&mut sections, Path::new("file"), result);
        }
        Table::new(&sections[0]).figures[0]
            .1
            .iter()
            .map(|(value, comparison)| format!("{value}; {comparison}"))
            .collect()
    }

    #[test]
    fn a_difference_counts_only_beyond_the_spread() {
        let rounds = [("a", 100), ("b", 115), ("c", 50), ("d", 300), ("a", 120), ("b", 130), ("c", 60), ("a", 104)];
        let expected = [
            "104 (100 to 120); ",
            "122 (115 to 130); 1.18×, within the spread",
            "55 (50 to 60); 0.529×, worse",
            "300; 2.88×",
        ];
        assert_eq!(rates(&rounds, &[]), expected);
    }

    #[test]
    fn another_load_is_no_further_round() {
        assert_eq!(rates(&[("a", 100), ("a", 200)], &[("clients", json!(8))]), ["100; ", "200; 2×"]);
        assert_eq!(rates(&[("a", 100), ("a", 200)], &[("read_percent", json!(0))]), ["150 (100 to 200); "]);
    }

    #[test]
    fn an_invalid_round_prevents_the_comparison() {
        assert_eq!(rates(&[("a", 100), ("b", 200)], &[("problems", json!(["the server hangs"]))]), ["100; ", "200; "]);
    }

    #[test]
    fn numbers_have_three_digits() {
        assert_eq!([0.0, 0.012_34, 9.996, 100.0, 12_345.6].map(number), ["0", "0.0123", "10", "100", "12346"]);
    }
}
