//! `ringwal plot`: draws the number of writes over time in the terminal, or as an SVG file.
//!
//! For long periods, the bars stand for more time, so that memory stays bounded.

use std::fmt::Write as _;
use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use ringd_core::history::change;
use ringd_core::history::select::KeySelection;
use ringd_core::history::text::{instant, seconds};
use ringd_storage::dir::private;
use ringd_storage::ids::UnixNanos;
use serde_json::json;

use crate::history::{HistoryReader, TimeSpan, find_etcd, no_keys};
use crate::{CommandError, DirArgs, ExitStatus};

/// Maximum number of drawn bars. Up to twice as many are counted, and then joined in pairs.
const BARS_MAX: usize = 72;
const ROWS: usize = 8;
const NANOS: u64 = 1_000_000_000;

#[derive(Debug, Args)]
pub struct PlotArgs {
    #[command(flatten)]
    pub common: DirArgs,
    /// Count only these keys. A key that ends in / stands for everything below it [default: all keys]
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    #[command(flatten)]
    span: TimeSpan,
    /// Write an SVG image to this file instead of drawing in the terminal
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct PlotBar {
    writes: u64,
    refused: u64,
    /// The number of times that the Raft term changed between entries, which counts as a change of the leader.
    leaders: u64,
}

/// Bars of equal width. The first one begins at `from`. Times are in nanoseconds.
#[derive(Debug)]
struct PlotBars {
    from: u64,
    width: u64,
    bars: Vec<PlotBar>,
}

impl PlotBars {
    fn new(first: u64) -> Self {
        Self { from: first / NANOS * NANOS, width: NANOS, bars: Vec::new() }
    }

    /// The bar of a time. Times before the first bar, from members with slow clocks, belong to the first one.
    fn at(&mut self, time: u64) -> &mut PlotBar {
        loop {
            let index = (time.saturating_sub(self.from) / self.width) as usize;
            if index < 2 * BARS_MAX {
                if self.bars.len() <= index {
                    self.bars.resize(index + 1, PlotBar::default());
                }
                return &mut self.bars[index];
            }
            self.widen();
        }
    }

    fn widen(&mut self) {
        let joined = self.bars.chunks(2).map(|pair| {
            pair.iter().fold(PlotBar::default(), |sum, bar| PlotBar {
                writes: sum.writes + bar.writes,
                refused: sum.refused + bar.refused,
                leaders: sum.leaders + bar.leaders,
            })
        });
        self.bars = joined.collect();
        self.width *= 2;
    }
}

pub fn run(args: &PlotArgs, notes: &mut Vec<String>, out: &mut dyn Write) -> Result<ExitStatus, CommandError> {
    if find_etcd(&args.common)?.is_some() {
        let why = "plot needs times, and etcd's files have no times. `ringwal top --writes` counts the writes";
        return Err(CommandError::Message(why.to_owned()));
    }

    let mut history = HistoryReader::open(&args.common, args.span, &no_keys())?;
    let mut selection = KeySelection::new(&args.keys, None);
    history.load_current(&mut selection)?;

    let mut bars: Option<PlotBars> = None;
    let mut term = 0;
    while let Some(step) = history.next()? {
        let cause = change::entry_context(&step);
        let is_begun = history.has_begun(&step);
        let changes = change::changes(&step).into_iter().filter(|change| change.api.is_some());
        let (refused, done): (Vec<_>, Vec<_>) =
            changes.flat_map(|change| selection.filter(change)).partition(|change| change.refused.is_some());
        // Raft's own entries and membership changes have no time, and write no keys.
        let Some(at) = cause.at.filter(|at| is_begun && *at != UnixNanos::ZERO) else { continue };
        let bar = bars.get_or_insert_with(|| PlotBars::new(at.get())).at(at.get());
        bar.writes += done.len() as u64;
        bar.refused += refused.len() as u64;
        let term_before = std::mem::replace(&mut term, cause.term);
        bar.leaders += u64::from(term_before != 0 && term_before != cause.term);
    }

    let mut bars = bars.unwrap_or_else(|| PlotBars::new(0));
    if bars.bars.len() > BARS_MAX {
        bars.widen();
    }
    if let Some(file) = &args.svg {
        let written = private::create(file).and_then(|mut created| created.write_all(svg(&bars).as_bytes()));
        written.map_err(|error| CommandError::Message(format!("{}: {error}", file.display())))?;
    } else if args.common.json {
        for (at, bar) in (0..).zip(&bars.bars) {
            let time = instant(UnixNanos::new(bars.from + at * bars.width));
            let PlotBar { writes, refused, leaders } = bar;
            let seconds = bars.width / NANOS;
            writeln!(
                out,
                "{}",
                json!({"time": time, "seconds": seconds, "writes": writes, "refused": refused, "leaderChanges": leaders})
            )?;
        }
    } else {
        out.write_all(text(&bars).as_bytes())?;
    }

    history.print_note(args.common.json, notes, out)?;
    Ok(ExitStatus::Fine)
}

fn ends(bars: &PlotBars) -> (String, String) {
    let end = bars.from + bars.width * bars.bars.len() as u64;
    (seconds(UnixNanos::new(bars.from)), seconds(UnixNanos::new(end)))
}

fn text(bars: &PlotBars) -> String {
    const EIGHTHS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let most = bars.bars.iter().map(|bar| bar.writes).max().unwrap_or(0);
    let mut out = String::new();
    for row in (0..ROWS).rev() {
        let label = if row == ROWS - 1 { most.to_string() } else { String::new() };
        let _ = write!(out, "{label:>9} ");
        for bar in &bars.bars {
            // Rounded up, so that a bar with few writes remains visible.
            let filled = (bar.writes * (8 * ROWS) as u64).div_ceil(most.max(1)) as usize;
            out.push(EIGHTHS[filled.saturating_sub(8 * row).min(8)]);
        }
        out.truncate(out.trim_end_matches(' ').len());
        out.push('\n');
    }
    let marks = bars.bars.iter().map(|bar| match bar {
        PlotBar { leaders: 1.., .. } => 'L',
        PlotBar { refused: 1.., .. } => 'x',
        _ => '-',
    });
    let (from, to) = ends(bars);
    let _ = writeln!(out, "{:>9} {}", "", marks.collect::<String>());
    let gap = bars.bars.len().saturating_sub(from.len() + to.len()).max(2);
    let _ = writeln!(out, "{:>9} {from}{:gap$}{to}", "", "");
    let _ = writeln!(out, "writes per {} s; L: the leader changed, x: refused requests", bars.width / NANOS);
    out
}

fn svg(bars: &PlotBars) -> String {
    const HEIGHT: u64 = 200;
    const STEP: usize = 10;
    let most = bars.bars.iter().map(|bar| bar.writes).max().unwrap_or(0).max(1);
    let width = (bars.bars.len() * STEP).max(400);

    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"-10 -30 {} {}\" font-family=\"sans-serif\" font-size=\"12\">\n",
        width + 20,
        HEIGHT + 60
    );
    let _ = writeln!(out, "<text y=\"-12\">{most} writes in {} s at most</text>", bars.width / NANOS);

    for (index, bar) in bars.bars.iter().enumerate() {
        let (x, height) = (index * STEP, (bar.writes * HEIGHT).div_ceil(most));
        let _ = writeln!(
            out,
            "<rect x=\"{x}\" y=\"{}\" width=\"{}\" height=\"{height}\" fill=\"#4878a8\"><title>{}: {} writes, {} refused</title></rect>",
            HEIGHT - height,
            STEP - 1,
            seconds(UnixNanos::new(bars.from + bars.width * index as u64)),
            bar.writes,
            bar.refused
        );
        for (is_on, color) in [(bar.refused > 0, "#d08020"), (bar.leaders > 0, "#c03030")] {
            if is_on {
                let _ = writeln!(
                    out,
                    "<rect x=\"{x}\" y=\"{HEIGHT}\" width=\"{}\" height=\"4\" fill=\"{color}\"/>",
                    STEP - 1
                );
            }
        }
    }

    let (from, to) = ends(bars);
    let _ = writeln!(out, "<text y=\"{}\">{from}</text>", HEIGHT + 20);
    let _ = writeln!(out, "<text x=\"{width}\" y=\"{}\" text-anchor=\"end\">{to}</text>\n</svg>", HEIGHT + 20);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_joined_instead_of_added() {
        let mut bars = PlotBars::new(5 * NANOS + 7);
        for second in 0..10_000 {
            bars.at((5 + second) * NANOS).writes += 1;
        }
        // An entry from a member with a slow clock.
        bars.at(0).refused += 1;
        assert!(bars.bars.len() <= 2 * BARS_MAX);
        assert_eq!(bars.bars.iter().map(|bar| bar.writes).sum::<u64>(), 10_000);
        assert_eq!((bars.width, bars.bars[0]), (128 * NANOS, PlotBar { writes: 128, refused: 1, leaders: 0 }));
    }

    #[test]
    fn svg_is_well_formed() {
        let mut bars = PlotBars::new(NANOS);
        *bars.at(2 * NANOS) = PlotBar { writes: 3, refused: 1, leaders: 1 };
        let picture = svg(&bars);
        assert_eq!(picture.matches("<rect").count(), 4);
        assert!(picture.ends_with("</svg>\n"));
        assert!(text(&bars).contains("-L\n"), "{}", text(&bars));
    }
}
