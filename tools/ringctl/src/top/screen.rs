//! Draws the display of `top`. A small terminal shows a part of it.

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Row, Table, TableState};
use ringd_input::terminal::{Layout::OneLine, escape, item};

use super::view::{COLUMN_GAP, ClusterView, TITLES, percent, size};

/// Lines of the panel about one member.
const DETAIL_LINES: u16 = 6;
/// Columns of a panel's border.
const FRAME_WIDTH: u16 = 2;
const KEYS: &str = "q exits, up and down select a member";

/// Draws the display. `selected` is the index of a member. `error` is the reason why the numbers aren't updated.
pub fn draw(frame: &mut Frame<'_>, view: &ClusterView, selected: usize, error: Option<&str>) {
    let lines = u16::try_from(view.members.len()).unwrap_or(u16::MAX);
    let wrapped = |text: &String| wrap(text, usize::from(frame.area().width));
    let problems = view.problems.iter().flat_map(wrapped).map(|line| Line::styled(line, Color::Red));
    let status: Vec<Line<'_>> = problems.chain(wrapped(&view.facts).into_iter().map(Line::from)).collect();
    let status_lines = u16::try_from(status.len()).unwrap_or(u16::MAX);
    let [head, state, members, detail, hot, foot] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(status_lines),
        Constraint::Length(lines.saturating_add(3)),
        Constraint::Length(DETAIL_LINES),
        Constraint::Min(0),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(Paragraph::new(view.headline()).style(bold()), head);
    frame.render_widget(Paragraph::new(status), state);

    let columns = view.columns(usize::from(members.width.saturating_sub(FRAME_WIDTH)));
    let rows = view.members.iter().map(|row| {
        let style = match (&row.error, row.no_space, row.role) {
            (Some(_), ..) | (_, Some(true), _) => Style::new().fg(Color::Red),
            (_, _, Some("leader")) => Style::new().fg(Color::Green),
            _ => Style::new(),
        };
        let cells = row.cells();
        Row::new(columns.iter().map(|&(column, _)| cells[column].clone()).collect::<Vec<_>>()).style(style)
    });
    let widths = columns.iter().map(|&(_, width)| Constraint::Length(u16::try_from(width).unwrap_or(u16::MAX)));
    let table = Table::new(rows, widths)
        .column_spacing(u16::try_from(COLUMN_GAP).unwrap_or(u16::MAX))
        .header(Row::new(columns.iter().map(|&(column, _)| TITLES[column])).style(bold()))
        .row_highlight_style(Style::new().add_modifier(Modifier::REVERSED))
        .block(Block::bordered().title("members"));
    let mut state = TableState::default().with_selected(Some(selected));
    frame.render_stateful_widget(table, members, &mut state);

    let details = view.members.get(selected).map_or_else(Vec::new, |row| {
        let number = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), |value| format!("{value:.0}"));
        vec![
            Line::from(format!("{} {} {}", row.label(), row.id, item(&row.client_urls.join(",")))),
            Line::from(format!(
                "{} connections, {} writes wait, applied {}, quota {}",
                number(row.connections),
                number(row.writes_pending),
                number(row.applied_index),
                size(row.quota_bytes)
            )),
            Line::from(omitted_cells(&columns, &row.cells())),
            Line::from(item(row.error.as_deref().unwrap_or_default())),
        ]
    });
    frame.render_widget(Paragraph::new(details).block(Block::bordered().title("member")), detail);

    let prefixes =
        view.hot.iter().map(|(prefix, share)| Line::from(format!("{:>8}  {}", percent(*share), item(prefix))));
    let title = Block::bordered().title("hottest prefixes, share of requests");
    frame.render_widget(Paragraph::new(prefixes.collect::<Vec<_>>()).block(title), hot);

    let foot_line = error.map_or_else(|| Line::from(KEYS), |why| Line::styled(item(why), Color::Red));
    frame.render_widget(foot_line, foot);

    // ratatui writes to the terminal by itself, so text that wasn't escaped above must not stay.
    for cell in &mut frame.buffer_mut().content {
        if escape(cell.symbol(), OneLine) != cell.symbol() {
            cell.set_symbol("\u{fffd}");
        }
    }
}

/// Divides a sentence into lines of at most `width` characters. A longer word has its own line.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split(' ') {
        let line = lines.last_mut().filter(|line| line.chars().count() + 1 + word.chars().count() <= width);
        match line {
            Some(line) if !line.is_empty() => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.split_off(1)
}

/// The cells that don't fit into the table, with their titles.
fn omitted_cells(columns: &[(usize, usize)], cells: &[String; TITLES.len()]) -> String {
    let missing = (0..TITLES.len()).filter(|column| !columns.iter().any(|(shown, _)| shown == column));
    missing.map(|column| format!("{} {}", TITLES[column].to_lowercase(), cells[column])).collect::<Vec<_>>().join(", ")
}

fn bold() -> Style {
    Style::new().add_modifier(Modifier::BOLD)
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::view::tests::two_members;
    use super::*;

    fn drawn(width: u16, height: u16, selected: usize, error: Option<&str>) -> Vec<String> {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).expect("a terminal");
        let view = two_members();
        terminal.draw(|frame| draw(frame, &view, selected, error)).expect("drawn");
        let buffer = terminal.backend().buffer();
        (0..height).map(|y| (0..width).map(|x| buffer[(x, y)].symbol()).collect()).collect()
    }

    #[test]
    fn members_prefixes_and_keys_are_displayed() {
        let lines = drawn(160, 24, 1, None);
        assert!(lines[0].starts_with("leader m-a | 1 of 2 members reached | raft index 300"), "{lines:#?}");
        let with = |text: &str| lines.iter().find(|line| line.contains(text)).unwrap_or_else(|| panic!("{lines:#?}"));
        for title in TITLES {
            assert!(with("SYNC P99").contains(title), "{title}: {lines:#?}");
        }
        with("Member m-b does not answer: start it again, or see its log.");
        with("2 members, tolerates no failure; no snapshot since the start.");
        let leader = with("m-a  ");
        assert!(leader.contains("leader") && leader.contains("150 us") && leader.contains("100"), "{leader}");
        assert!(lines.iter().any(|line| line.contains("m-b") && line.contains("unreachable")), "{lines:#?}");
        with("connection refused");
        assert!(with("/jobs").contains("75.0 %"));
        assert!(lines[23].starts_with(KEYS));
    }

    #[test]
    fn no_cell_is_cut_at_80_columns() {
        let lines = drawn(80, 24, 0, None);
        let with = |text: &str| lines.iter().any(|line| line.contains(text));
        assert!(with("199 us") && with("SYNC P99") && !with("TERM"), "{lines:#?}");
        assert!(with("term 7, ") && with("watchers -"), "what the table leaves out: {lines:#?}");
    }

    #[test]
    fn errors_replace_the_keys_and_small_terminals_are_supported() {
        assert!(drawn(80, 24, 0, Some("nobody answers"))[23].starts_with("nobody answers"));
        for (width, height) in [(1, 1), (20, 3), (80, 6), (300, 100)] {
            assert_eq!(drawn(width, height, 7, None).len(), usize::from(height));
        }
    }
}
