//! One page of HTML with the tables and the charts. It has no scripts, and loads nothing.

use plotters::style::RGBColor;
use ringd_input::terminal::{self, Layout};

use super::charts::{Chart, charts, color};
use super::results::Section;
use super::table::{Cell, Table};

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>ringbench report</title>
<style>
body { font: 15px/1.45 system-ui, sans-serif; color: #1b1f24; background: #fff; max-width: 1140px; margin: 0 auto; padding: 0 16px 32px; }
h2, li, figure { overflow-wrap: anywhere; }
.scroll { overflow-x: auto; }
table { border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { text-align: left; vertical-align: top; padding: 3px 28px 3px 0; border-bottom: 1px solid #e3e6ea; }
tbody th { font-weight: normal; white-space: nowrap; }
td b { margin-left: 10px; }
.conditions { color: #57606a; }
.swatch { display: inline-block; width: 12px; height: 12px; margin-right: 6px; border-radius: 2px; }
.charts { display: grid; grid-template-columns: repeat(auto-fill, minmax(min(100%, 460px), 1fr)); gap: 24px; }
figure { margin: 0; break-inside: avoid; }
figcaption b { display: block; }
figcaption > span { margin-right: 16px; }
svg { width: 100%; height: auto; }
</style>
<h1>ringbench report</h1>
"#;

fn escape(text: &str) -> String {
    terminal::escape(text, Layout::OneLine).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// The name of each candidate, with the colour of its lines.
fn names(section: &Section, tag: &str) -> String {
    let names = section.candidates.iter().enumerate().map(|(at, candidate)| {
        let (RGBColor(red, green, blue), name) = (color(at), escape(&candidate.name));
        format!(r#"<{tag}><span class="swatch" style="background: rgb({red} {green} {blue})"></span>{name}</{tag}>"#)
    });
    names.collect()
}

fn rows(rows: &[(String, Vec<Cell>)]) -> String {
    let cell = |(value, comparison): &Cell| format!("<td>{} <b>{}</b></td>", escape(value), escape(comparison));
    let row = |(name, cells): &(String, Vec<Cell>)| {
        format!("<tr><th>{}</th>{}</tr>\n", escape(name), cells.iter().map(cell).collect::<String>())
    };
    rows.iter().map(row).collect()
}

fn section_html(section: &Section) -> String {
    let table = Table::new(section);
    let (title, header, legend) = (escape(&table.title()), names(section, "th"), names(section, "span"));
    let (figures, conditions) = (rows(&table.figures), rows(&table.conditions));
    let notes: String = table.notes.iter().map(|note| format!("<li>{}</li>\n", escape(note))).collect();
    let figure =
        |Chart { title, svg }| format!("<figure><figcaption><b>{title}</b>{legend}</figcaption>\n{svg}</figure>\n");
    let charts: String = charts(section).into_iter().map(figure).collect();

    format!(
        r#"<h2>{title}</h2>
<div class="scroll"><table>
<thead><tr><td></td>{header}</tr></thead>
<tbody>
{figures}</tbody>
<tbody class="conditions">
{conditions}</tbody>
</table></div>
<ul>
{notes}</ul>
<div class="charts">
{charts}</div>
"#
    )
}

pub fn html(sections: &[Section]) -> String {
    format!("{HEAD}{}</html>\n", sections.iter().map(section_html).collect::<String>())
}
