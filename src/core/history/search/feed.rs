//! The lines of the feed for changes that a replay returns, the oldest one first.

use serde_json::Value;

use super::accidents::{Accidents, Change};
use super::lines::ChangeLines;
use super::{ApiSet, ChangeQuery};
use crate::cluster::membership::Membership;
use crate::history::change::{EntryContext, LoggedChange};
use crate::history::view::HistoryView;

/// At most this many changes wait for their accidents to end. An accident across this limit gets two lines.
const CHANGES_MAX: usize = 50_000;

pub struct Feed {
    lines: ChangeLines,
    folds: bool,
    waiting: Vec<Change>,
}

impl Feed {
    #[must_use]
    pub fn new(view: HistoryView) -> Self {
        let (apis, (key, from, to, user, cursor)) = (ApiSet { v2: true, v3: true }, Default::default());
        let query = ChangeQuery { key, is_prefix: true, apis, from, to, user, limit: 0, cursor, shows_clients: apis };
        Self {
            folds: view.folds_accidents,
            lines: ChangeLines { query, view: Some(Box::new(view)) },
            waiting: Vec::new(),
        }
    }

    /// Returns the lines that are complete now.
    pub fn add(&mut self, change: &LoggedChange<'_>, context: &EntryContext<'_>, members: &Membership) -> Vec<Value> {
        if !change.api.is_some_and(|api| self.lines.selects(api, &change.key, change.is_dir, change.removes)) {
            return Vec::new();
        }

        let mut marked = change.clone();
        marked.details.extend((!context.is_committed).then(|| ("committed".to_owned(), false.into())));
        let line = self.lines.line_if_kept(marked, *context, members);
        if !self.folds {
            return parse(line);
        }

        self.waiting.extend(Change::new(change, context, line));
        if self.waiting.len() < CHANGES_MAX { Vec::new() } else { self.finish() }
    }

    /// Returns the remaining lines.
    pub fn finish(&mut self) -> Vec<Value> {
        let mut accidents = Accidents::default();
        self.waiting.drain(..).rev().for_each(|change| _ = accidents.push(change));
        parse(accidents.into_lines().into_iter().rev())
    }
}

fn parse(lines: impl IntoIterator<Item = Vec<u8>>) -> Vec<Value> {
    lines.into_iter().filter_map(|line| serde_json::from_slice(&line).ok()).collect()
}
