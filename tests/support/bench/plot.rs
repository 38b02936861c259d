//! Draws line plots below each other as an SVG image, which is readable on light and dark pages. Each plot has its own
//! vertical axis, and all have the same horizontal axis.

use std::fmt::Write as _;

const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 260.0;
/// The margins of a plot, which have room for numbers and titles.
const LEFT: f64 = 64.0;
const BELOW: f64 = 40.0;
const ABOVE: f64 = 30.0;
const RIGHT: f64 = 32.0;
/// The height of a line of text for failures.
const FAILURE_HEIGHT: f64 = 14.0;
const COLOURS: [&str; 2] = ["#0a7f78", "#d1495b"];

pub struct Line<'a> {
    pub name: &'a str,
    pub points: Vec<(f64, f64)>,
    /// Positions without a value, with a word that says why.
    pub failures: Vec<(f64, &'a str)>,
}

pub struct Axis<'a> {
    pub title: &'a str,
    /// A logarithmic axis begins at the first point, and marks the position of each point.
    pub is_log: bool,
}

/// The positions on the horizontal axis.
struct Columns {
    is_log: bool,
    first: f64,
    last: f64,
    marks: Vec<f64>,
}

impl Columns {
    fn new(axis: &Axis<'_>, plots: &[Plot<'_>]) -> Columns {
        let lines = || plots.iter().flat_map(|plot| &plot.lines);
        let points = lines().flat_map(|line| &line.points).map(|point| point.0);
        let failures = lines().flat_map(|line| &line.failures).map(|failure| failure.0);
        let mut values: Vec<f64> = points.chain(failures).collect();
        values.sort_by(f64::total_cmp);
        values.dedup();
        let last = values.last().map_or(f64::MIN_POSITIVE, |last| last.max(f64::MIN_POSITIVE));
        if axis.is_log {
            return Columns { is_log: true, first: values.first().copied().unwrap_or(last), last, marks: values };
        }
        let step = round_up(last / 6.0);
        let marks = (0..=(last / step) as u32).map(|number| f64::from(number) * step).collect();
        Columns { is_log: false, first: 0.0, last, marks }
    }

    fn x(&self, value: f64) -> f64 {
        let scale = |value: f64| if self.is_log { value.log10() } else { value };
        let length = scale(self.last) - scale(self.first);
        let share = if length > 0.0 { (scale(value) - scale(self.first)) / length } else { 0.5 };
        LEFT + share * (WIDTH - LEFT - RIGHT)
    }
}

pub struct Plot<'a> {
    pub title: &'a str,
    pub is_log: bool,
    pub lines: Vec<Line<'a>>,
}

/// Rounds up to 1, 2 or 5 times a power of ten.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(f64::MIN_POSITIVE).log10().floor());
    [1.0, 2.0, 5.0, 10.0].into_iter().map(|digit| digit * power).find(|round| *round >= value).unwrap_or(value)
}

/// The marks of the vertical axis in ascending order.
fn marks(plot: &Plot<'_>) -> Vec<f64> {
    let values = || plot.lines.iter().flat_map(|line| &line.points).map(|point| point.1);
    let greatest = values().fold(0.0, f64::max);
    if !plot.is_log {
        let step = round_up(greatest / 5.0);
        return (0..=(greatest / step).ceil() as u32).map(|n| f64::from(n) * step).collect();
    }
    let least = values().fold(greatest, f64::min).max(0.001);
    let (first, last) = (least.log10().floor() as i32, greatest.max(least).log10().ceil() as i32);
    (first..=last.max(first + 1)).map(|power| 10_f64.powi(power)).collect()
}

/// Draws the plots, with the title of the horizontal axis below the last one.
pub fn svg(axis: &Axis<'_>, plots: &[Plot<'_>]) -> String {
    let height = HEIGHT * plots.len() as f64;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"12\" \
         fill=\"#808080\">\n"
    );
    let columns = Columns::new(axis, plots);
    for (at, plot) in plots.iter().enumerate() {
        draw(&mut out, plot, at as f64 * HEIGHT, &columns);
    }
    text(&mut out, (WIDTH / 2.0, height - 6.0), "middle", axis.title);
    out.push_str("</svg>\n");
    out
}

fn draw(out: &mut String, plot: &Plot<'_>, top: f64, columns: &Columns) {
    let marks = marks(plot);
    let scale = |value: f64| if plot.is_log { value.max(marks[0]).log10() } else { value };
    let (low, high) = (scale(marks[0]), scale(marks[marks.len() - 1]));
    // The words for failures are between the lowest mark and the horizontal axis.
    let has_failures = plot.lines.iter().any(|line| !line.failures.is_empty());
    let room = if has_failures { FAILURE_HEIGHT * (plot.lines.len() as f64 + 0.5) } else { 0.0 };
    let (bottom, length) = (top + HEIGHT - BELOW - room, HEIGHT - BELOW - ABOVE - room);
    let y = |value: f64| bottom - (scale(value) - low) / (high - low) * length;
    text(out, (LEFT, top + 18.0), "start", plot.title);
    for mark in &marks {
        let at = y(*mark);
        let _ = writeln!(out, "<path d=\"M{LEFT} {at:.1}H{}\" stroke=\"#80808040\"/>", WIDTH - RIGHT);
        text(out, (LEFT - 6.0, at + 4.0), "end", &format!("{mark}"));
    }
    for value in &columns.marks {
        text(
            out,
            (columns.x(*value), top + HEIGHT - BELOW + 16.0),
            "middle",
            format!("{value:.4}").trim_end_matches('0').trim_end_matches('.'),
        );
    }
    for (number, line) in plot.lines.iter().enumerate() {
        let colour = COLOURS[number % COLOURS.len()];
        let points: Vec<String> =
            line.points.iter().map(|point| format!("{:.1},{:.1}", columns.x(point.0), y(point.1))).collect();
        let _ = writeln!(
            out,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>",
            points.join(" ")
        );
        if columns.is_log {
            for (value, figure) in &line.points {
                let (x, y) = (columns.x(*value), y(*figure));
                let _ = writeln!(out, "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\" fill=\"{colour}\"/>");
            }
        }
        for (value, reason) in &line.failures {
            // The text is beside its cross, on the side with more room. Each line has its own height.
            let (x, y) = (columns.x(*value), top + HEIGHT - BELOW - 4.0 - FAILURE_HEIGHT * number as f64);
            let (anchor, words) =
                if x > WIDTH / 2.0 { ("end", format!("{reason} ×")) } else { ("start", format!("× {reason}")) };
            let _ = writeln!(
                out,
                "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{words}</text>"
            );
        }
        let at = WIDTH - RIGHT - 60.0 * (plot.lines.len() - number) as f64;
        let _ = writeln!(out, "<text x=\"{at}\" y=\"{}\" fill=\"{colour}\">{}</text>", top + 18.0, line.name);
    }
}

fn text(out: &mut String, (x, y): (f64, f64), anchor: &str, words: &str) {
    let _ = writeln!(out, "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{words}</text>");
}
