//! The charts of a section, with a line for each round. They have no text from the results: the page has the legend.

use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;
use serde_json::Value;

use super::results::{DISK_COMMAND, Section, list};
use super::table::number;
use crate::wal::BYTES_PER_WRITE;

/// The palette of Okabe and Ito, which colour-blind readers can tell apart.
const COLORS: [RGBColor; 7] = [
    RGBColor(0x00, 0x72, 0xb2),
    RGBColor(0xd5, 0x5e, 0x00),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xe6, 0x9f, 0x00),
    RGBColor(0x56, 0xb4, 0xe9),
    RGBColor(0x00, 0x00, 0x00),
];
const SIZE: (u32, u32) = (540, 300);
/// A longer line keeps only the extremes of each of this many parts, so that a stall stays visible.
const PARTS_MAX: usize = 400;
/// Shorter lines get a mark at each point. A line of one point has nothing else.
const MARKS_MAX: usize = 30;
/// The values that a chart shows. The limits keep the axes finite, and above zero on a logarithmic scale.
const VALUE_MIN: f64 = 1e-4;
const VALUE_MAX: f64 = 1e12;

type Point = (f64, f64);

struct Line {
    candidate: usize,
    points: Vec<Point>,
}

pub struct Chart {
    pub title: &'static str,
    pub svg: String,
}

pub fn color(candidate: usize) -> RGBColor {
    COLORS[candidate % COLORS.len()]
}

/// Leaves out the charts without data.
pub fn charts(section: &Section) -> Vec<Chart> {
    let is_disk = section.command == DISK_COMMAND;
    let mut charts = Vec::new();
    let mut add = |title, svg: Option<String>| charts.extend(svg.map(|svg| Chart { title, svg }));

    let (title, factor) =
        if is_disk { ("MB/s under full load", BYTES_PER_WRITE as f64 / 1e6) } else { ("Requests per second", 1.0) };
    let rates = lines(section, |round| timeline(round, "requests_per_second", factor));
    let (seconds, rate) = (max(&rates, |point| point.0).ceil(), max(&rates, |point| point.1));
    add(title, draw(&rates, 0.0..seconds, 0.0..rate * 1.05, "seconds", &|second| number(*second)));

    for (title, field) in
        [("99th percentile of each second, in ms", "p99_us"), ("Longest latency of each second, in ms", "max_us")]
    {
        let latencies = lines(section, |round| timeline(round, field, 1e-3));
        add(
            title,
            draw(&latencies, 0.0..seconds, decades(&latencies).log_scale(), "seconds", &|second| number(*second)),
        );
    }

    let of_disk = [
        ("ringd's syncs by percentile, in ms", "/ringd_syncs/percentiles"),
        ("etcd's syncs by percentile, in ms", "/etcd_syncs/percentiles"),
    ];
    for &(title, pointer) in if is_disk { &of_disk[..] } else { &[("Latency by percentile, in ms", "/percentiles")] } {
        let latencies = lines(section, |round| vec![percentiles(round.pointer(pointer).unwrap_or(&Value::Null))]);
        let rarest = 10_f64.powf((max(&latencies, |point| point.0).log10() - 1e-6).ceil().max(1.0));
        let percent = |rarity: &f64| format!("{} %", ((100.0 - 100.0 / rarity) * 1e3).round() / 1e3);
        add(
            title,
            draw(&latencies, (1.0..rarest).log_scale(), decades(&latencies).log_scale(), "percentile", &percent),
        );
    }
    charts
}

fn lines(section: &Section, of_round: impl Fn(&Value) -> Vec<Vec<Point>>) -> Vec<Line> {
    let candidates = section.candidates.iter().enumerate();
    let lines = candidates
        .flat_map(|(candidate, of)| of.rounds.iter().flat_map(&of_round).map(move |points| Line { candidate, points }));
    lines.filter(|line| !line.points.is_empty()).collect()
}

/// The lines of a field of the rows. A second without the field interrupts the line.
fn timeline(round: &Value, field: &str, factor: f64) -> Vec<Vec<Point>> {
    let rows = list(&round["timeline"]);
    let point = |(second, row): (usize, &Value)| {
        Some((second as f64 + 0.5, (row[field].as_f64()? * factor).clamp(VALUE_MIN, VALUE_MAX)))
    };
    let points: Vec<Option<Point>> = rows.iter().enumerate().map(point).collect();

    let extremes = |part: &[Option<Point>]| {
        let by_value = |a: &Point, b: &Point| a.1.total_cmp(&b.1);
        let mut extremes: Vec<Point> = part.iter().flatten().copied().collect();
        extremes.sort_by(by_value);
        extremes.drain(1..extremes.len().max(2) - 1);
        extremes.sort_by(|a, b| a.0.total_cmp(&b.0));
        extremes
    };
    let step = rows.len().div_ceil(PARTS_MAX).max(1);
    points.split(Option::is_none).map(|line| line.chunks(step).flat_map(extremes).collect()).collect()
}

/// The position of a percentile is its rarity: 100 for the 99th.
fn percentiles(percentiles: &Value) -> Vec<Point> {
    let point = |entry: &Value| {
        let rarity = 100.0 / (100.0 - entry["percent"].as_f64()?);
        Some((rarity.clamp(1.0, VALUE_MAX), (entry["latency_us"].as_f64()? / 1e3).clamp(VALUE_MIN, VALUE_MAX)))
    };
    list(percentiles).iter().filter_map(point).collect()
}

fn max(lines: &[Line], coordinate: impl Fn(&Point) -> f64) -> f64 {
    lines.iter().flat_map(|line| &line.points).map(coordinate).fold(VALUE_MIN, f64::max)
}

/// The powers of ten around all values.
fn decades(lines: &[Line]) -> std::ops::Range<f64> {
    let (low, high) = (-max(lines, |point| 1.0 / point.1).log10().ceil(), max(lines, |point| point.1).log10().ceil());
    // Without the margin, rounding can remove the label of the lowest power.
    0.999 * 10_f64.powf(low)..10_f64.powf(high.max(low + 1.0))
}

fn draw<X, Y>(lines: &[Line], x: X, y: Y, x_name: &str, x_label: &dyn Fn(&f64) -> String) -> Option<String>
where
    X: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
{
    lines.first()?;
    let mut svg = String::new();
    let draw = || {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut builder = ChartBuilder::on(&area);
        builder.margin(8).margin_right(32).x_label_area_size(44).y_label_area_size(60);
        let mut chart = builder.build_cartesian_2d(x, y)?;

        chart
            .configure_mesh()
            .x_desc(x_name)
            .x_labels(8)
            .y_labels(12)
            .x_label_formatter(x_label)
            .y_label_formatter(&|value| number(*value))
            .label_style(("sans-serif", 16))
            .max_light_lines(0)
            .bold_line_style(BLACK.mix(0.12))
            .draw()?;

        for Line { candidate, points } in lines {
            let color = color(*candidate).mix(0.8);
            chart.draw_series(LineSeries::new(points.iter().copied(), color.stroke_width(2)))?;
            let marks = points.iter().filter(|_| points.len() <= MARKS_MAX);
            chart.draw_series(marks.map(|point| Circle::new(*point, 3, color.filled())))?;
        }
        area.present()
    };
    draw().expect("drawing into a String cannot fail");
    Some(svg)
}

#[test]
fn a_long_timeline_keeps_its_stall_and_its_gap() {
    let row = |second| serde_json::json!({"max_us": match second { 70_000 => None, 5001 => Some(900), _ => Some(1) }});
    let lines = timeline(&serde_json::json!({"timeline": (0..86_400).map(row).collect::<Vec<_>>()}), "max_us", 1.0);

    assert!(lines.len() == 2 && lines.concat().len() <= 2 * PARTS_MAX + 4, "{lines:?}");
    assert!(lines[0].contains(&(5001.5, 900.0)));
}
