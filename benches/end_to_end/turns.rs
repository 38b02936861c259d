//! Measures several servers in turns, and shows ringd's figures beside those of the others.

use ringd_testkit::bench::Error;
use ringd_testkit::bench::table::{Table, median, number, ratio, times};

use crate::load::error_note;

/// The name of a row, the number of its decimal places, and its value, which is NaN if it is unknown.
type Figure = (&'static str, usize, f64);

/// One turn of one server.
pub struct Turn {
    pub figures: Vec<Figure>,
    pub errors: f64,
}

/// A table with the medians of each server. ringd is the first one.
pub struct Comparison {
    servers: Vec<&'static str>,
    rounds: usize,
    table: Table,
    errors: Vec<f64>,
}

impl Comparison {
    /// `subject` is the heading of the first column.
    pub fn new(subject: &str, servers: &[&'static str], rounds: usize) -> Self {
        let others = servers[1..].iter().flat_map(|name| [*name, "ratio"]);
        let header: Vec<&str> = [subject, "measurement", servers[0]].into_iter().chain(others).collect();
        Self { servers: servers.to_vec(), rounds, table: Table::new(&header), errors: Vec::new() }
    }

    /// Adds a row for each figure of ringd. `measure` gets the number of a server. Each round begins with another one.
    pub fn add(&mut self, subject: &str, mut measure: impl FnMut(usize) -> Result<Turn, Error>) -> Result<(), Error> {
        let mut turns: Vec<Vec<Turn>> = self.servers.iter().map(|_| Vec::new()).collect();
        for round in 0..self.rounds {
            for server in (round..).take(self.servers.len()).map(|turn| turn % self.servers.len()) {
                let turn = measure(server)?;
                // A later failure then doesn't lose the figures.
                let figures = turn.figures.iter().map(|(_, digits, value)| format!(" {value:.digits$}"));
                eprintln!("end_to_end: {subject}, {}:{}", self.servers[server], figures.collect::<String>());
                turns[server].push(turn);
            }
        }

        for &(name, digits, _) in turns[0].first().into_iter().flat_map(|turn| &turn.figures) {
            let of = |turns: &Vec<Turn>| {
                let figures = turns.iter().flat_map(|turn| &turn.figures).filter(|figure| figure.0 == name);
                median(figures.map(|figure| figure.2).filter(|value| value.is_finite()).collect())
            };
            let ringd = of(&turns[0]);
            let beside = |other| [number(other, digits), times(ratio(ringd, other).filter(|ratio| ratio.is_finite()))];
            let first = [subject.to_owned(), name.to_owned(), number(ringd, digits)];
            self.table.row(first.into_iter().chain(turns[1..].iter().map(of).flat_map(beside)).collect());
        }
        self.errors.extend(turns.iter().flatten().map(|turn| turn.errors));
        Ok(())
    }

    pub fn markdown(&self) -> String {
        self.table.markdown() + &error_note(&self.errors)
    }
}
