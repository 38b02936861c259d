//! Where a plan comes from. A member makes it from its history. For an archive or etcd's files, this program runs the same code.

use std::path::Path;
use std::rc::Rc;

use ringd_cli::etcd::EtcdPath;
use ringd_cli::point;
use ringd_client::{Client, ClientError};
use ringd_core::history::change::ApiVersion;
use ringd_core::history::past_keys::{KeyCursor, PageQuery, PastKeysQuery};
use ringd_core::history::replay::etcd::EtcdSource;
use ringd_core::history::replay::{HistoryError, HistoryStart, IsWanted};
use ringd_core::history::search::{ApiSet, ChangeQuery, ChangeSearch, read_section};
use ringd_core::history::undo::{DeletionStarts, PastPage, PlanOptions, Present};
use ringd_storage::dir::datadir::ReadOnlyDirs;
use ringd_storage::ids::RaftIndex;
use ringd_storage::io::damage::DamageList;
use serde_json::Value;

use super::PlanRequest;
use crate::age;
use crate::flags::FlagValues;
use crate::key_history::{self, HistoryFailure, HistoryKey};
use crate::output::eprintln;

const ALL_ENTRIES: RaftIndex = RaftIndex::new(u64::MAX - 1);
/// The number of deletions in which the roots of a namespace are sought.
const DELETIONS_MAX: usize = 100;

/// The current keys, as a client reads them.
pub trait Cluster: Present {
    /// The first read that has failed. Its key has looked missing, so the plan must not be used.
    fn failure(&self) -> Option<ClientError>;
}

/// Files have no cluster if that can't be asked.
pub enum Source<'a> {
    Member(&'a mut Client),
    Archive(ReadOnlyDirs, Option<&'a dyn Cluster>),
    Etcd(EtcdPath, DamageList, Option<&'a dyn Cluster>),
}

impl<'a> Source<'a> {
    /// The source of `--data-dir`.
    pub fn files(path: &str, flags: &FlagValues, cluster: Option<&'a dyn Cluster>) -> Result<Self, HistoryFailure> {
        let (directory, wal_dir, damage) =
            (Path::new(path), flags.given("wal-dir").map(Path::new), DamageList::default());
        if let Some(files) = EtcdPath::find(directory, wal_dir, &damage).map_err(unreadable)? {
            return Ok(Self::Etcd(files, damage, cluster));
        }

        let dirs = wal_dir
            .map_or_else(|| ReadOnlyDirs::find(directory), |wal| ReadOnlyDirs::with_separate_wal(directory, wal));
        let dirs = dirs.map_err(|error| {
            HistoryFailure::Plain(format!(
                "--data-dir: cannot read {path:?} as an archive or a data directory: {error}"
            ))
        })?;
        Ok(Self::Archive(dirs.with_history(), cluster))
    }

    /// Prints the damage in etcd's files. Damage in the log only hides changes, but damage in a database can falsify values.
    pub(super) fn check_damage(&mut self, flags: &FlagValues) -> Result<(), HistoryFailure> {
        let Self::Etcd(files, damage, _) = self else { return Ok(()) };
        let is_unreliable =
            read(files, |source| Ok(source.database.as_ref().is_some_and(|database| database.is_damaged())))?;
        damage.take().iter().for_each(|damage| eprintln(&format!("warning: {damage}. Changes may be missing")));

        if is_unreliable && !flags.is_set("ignore-damage") {
            return Err(unreadable(
                "the database is damaged. Use another copy, or add --ignore-damage and check the preview",
            ));
        }
        Ok(())
    }

    /// The moment of the last state in etcd's files, which have no time to stand for it. `None` for other sources.
    pub(super) fn last_moment(&mut self, key: &HistoryKey<'_>) -> Result<Option<String>, HistoryFailure> {
        let Self::Etcd(files, ..) = self else { return Ok(None) };
        Ok(read(files, |source| source.last_moment(apis(key)))?.as_str().map(str::to_owned))
    }

    /// The lines of a page, and its last line.
    pub(super) fn page(
        &mut self,
        request: &PlanRequest,
        next: Option<&str>,
    ) -> Result<(Vec<Value>, Value), HistoryFailure> {
        let (key, PlanRequest { is_prefix, options, moment, since, until, .. }) = (&request.history_key(), request);
        let first = since.as_ref().map_or(("at", moment), |since| ("since", since));
        match self {
            Self::Member(client) => {
                let mut query = key.query();
                query.extend([("undo", "true".into()), (first.0, first.1.clone().into())]);
                query.extend(until.clone().map(|until| ("until", until.into())));
                query.extend(next.map(|next| ("continue", next.into())));
                query.extend(options.namespace.clone().map(|name| ("namespace", name.into())));
                query.extend(options.excluded.iter().map(|prefix| ("exclude", prefix.clone())));

                // Older members reject the parameters that they don't know.
                let switches = [
                    ("prefix", *is_prefix),
                    ("deleted", options.only_deleted),
                    ("deletion", options.undoes_deletion),
                    ("diff", options.has_diffs),
                    ("exact", options.is_exact),
                ];
                query.extend(switches.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (*name, "true".into())));
                let dependents = options.dependents_within.as_ref().map(|_| "dependents");
                Ok(key_history::if_supported(dependents, &query, |query| client.history("/history/at", query))?)
            }
            Self::Archive(dirs, cluster) => {
                let (query, options) = local_query(request, first, next)?;
                let bounds = (HistoryStart::default(), ALL_ENTRIES);
                let past = PastPage::read_archive(dirs, bounds, &query, &options, &always()).map_err(unreadable)?;
                to_page(past.compare(present(*cluster), &always()).map_err(unreadable)?, *cluster)
            }
            Self::Etcd(files, _, cluster) => {
                let (query, options) = local_query(request, first, next)?;
                let page = read(files, |source| {
                    options.until.filter(|_| until.is_some()).map(|until| source.check_moment(until)).transpose()?;
                    PastPage::read_etcd(source, &query, &options)?.compare(present(*cluster), &always())
                });
                to_page(page?, *cluster)
            }
        }
    }

    /// The change with which the last deletion of a key began.
    pub fn last_deletion(&mut self, key: &HistoryKey<'_>) -> Result<Option<Value>, HistoryFailure> {
        Ok(self.deletions(key, None)?.pop())
    }

    /// The change with which the last deletion of a key began. With a suffix: those of the keys below it that end so, newest first.
    pub(super) fn deletions(
        &mut self,
        key: &HistoryKey<'_>,
        suffix: Option<&[u8]>,
    ) -> Result<Vec<Value>, HistoryFailure> {
        let limit = if suffix.is_some() { DELETIONS_MAX } else { 1 };
        match self {
            Self::Member(client) => {
                let mut query = key.query();
                query.push(("deletion-starts", "true".into()));
                if let Some(suffix) = suffix {
                    query.extend([("prefix", "true".into()), ("suffix", suffix.into())]);
                }
                Ok(key_history::latest(client, &query, limit as u64)?.0)
            }
            Self::Etcd(files, _, cluster) => {
                let api = if apis(key).v2 { ApiVersion::V2 } else { ApiVersion::V3 };
                read(files, |source| source.last_deletions((api, key.key), suffix, present(*cluster)))
            }
            Self::Archive(dirs, _) => {
                let (apis, key, is_prefix) = (apis(key), key.key.to_vec(), suffix.is_some());
                let (from, to, user, cursor, shows_clients) = Default::default();
                let mut query = ChangeQuery { key, is_prefix, apis, from, to, user, limit, cursor, shows_clients };
                loop {
                    let view = DeletionStarts { suffix: suffix.unwrap_or_default().to_vec() };
                    let mut search = ChangeSearch::new(query.clone()).with_view(view);
                    while !search.is_complete() {
                        read_section(dirs, ALL_ENTRIES, &mut [&mut search], &always()).map_err(unreadable)?;
                    }

                    let found =
                        Vec::from_iter(search.take_lines().iter().filter_map(|line| serde_json::from_slice(line).ok()));
                    query.cursor = search.next_page();
                    if !found.is_empty() || query.cursor.is_none() {
                        return Ok(found);
                    }
                }
            }
        }
    }

    /// The error of `show` for a single key that isn't in a plan, which says if it was a directory.
    pub(super) fn explain_missing_key(&mut self, request: &PlanRequest) -> Option<HistoryFailure> {
        match self {
            Self::Member(client) if !request.is_prefix && request.since.is_none() => {
                key_history::past_value(client, &request.history_key(), &request.moment).err()
            }
            _ => None,
        }
    }

    pub(super) fn warn_if_it_ends_before(&self, at: &str) {
        if let Self::Archive(dirs, _) = self
            && let Some(warning) = age::warning_about_end(&dirs.wal, point::parse(at).ok())
        {
            eprintln(&format!("warning: {warning}"));
        }
    }
}

/// What a member would make of the parameters. `first` is the option with the earlier moment.
fn local_query(
    request: &PlanRequest,
    first: (&str, &String),
    next: Option<&str>,
) -> Result<(PastKeysQuery, PlanOptions), HistoryFailure> {
    let (key, PlanRequest { is_prefix, options, since, until, .. }) = (&request.history_key(), request);
    let at = point::parse(first.1).map_err(|why| HistoryFailure::Plain(format!("--{}: {why}", first.0)))?;
    let until = until.as_deref().map(point::parse_end).transpose();
    let until = until.map_err(|why| HistoryFailure::Plain(format!("--until: {why}")))?;

    let page = is_prefix.then(|| PageQuery { limit: usize::MAX, after: next.and_then(KeyCursor::parse) });
    let mut query = PastKeysQuery { key: key.key.to_vec(), apis: apis(key), at, page };
    let mut options = options.clone();
    let checked = if since.is_some() { options.select_range(&mut query, at, until) } else { query.check_moment() };
    checked.map_err(HistoryFailure::Plain)?;
    Ok((query, options))
}

type Line = serde_json::Map<String, Value>;

fn to_page(
    (lines, end): (Vec<Line>, Line),
    cluster: Option<&dyn Cluster>,
) -> Result<(Vec<Value>, Value), HistoryFailure> {
    match cluster.and_then(Cluster::failure) {
        Some(error) => Err(error.into()),
        None => Ok((lines.into_iter().map(Value::from).collect(), end.into())),
    }
}

fn present(cluster: Option<&dyn Cluster>) -> Option<&dyn Present> {
    cluster.map(|cluster| cluster as _)
}

fn read<T>(
    files: &mut EtcdPath,
    read: impl FnMut(&Rc<EtcdSource>) -> Result<T, HistoryError>,
) -> Result<T, HistoryFailure> {
    files.read(read).map_err(unreadable)?.map_err(unreadable)
}

fn apis(key: &HistoryKey<'_>) -> ApiSet {
    ApiSet { v2: key.api == "2", v3: key.api == "3" }
}

fn always() -> IsWanted {
    Rc::new(|| true)
}

fn unreadable(error: impl std::fmt::Display) -> HistoryFailure {
    HistoryFailure::Plain(format!("--data-dir: {error}"))
}
