//! Advice for the operator of a damaged log. Its commands (in backticks) are quoted for a shell, and never delete data,
//! because the directory may be the only copy.

use std::borrow::Cow;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};

use super::salvage::{Salvage, salvage};
use super::walk::WalkError;
use crate::io::medium::Medium;
use crate::payload::members::KnownMember;

/// The directories of a node.
#[derive(Debug)]
struct DataPaths {
    data: String,
    /// The directory of the log, if it isn't in `data`.
    wal: Option<String>,
}

impl DataPaths {
    fn of<M: Medium>(wal_dir: &M, snap_dir: &M) -> Self {
        let trimmed = |medium: &M| medium.path_of("").trim_end_matches('/').to_owned();
        let (wal, snap) = (trimmed(wal_dir), trimmed(snap_dir));
        match snap.strip_suffix("/member/snap") {
            Some(data) => Self { data: data.to_owned(), wal: (wal != format!("{data}/member/wal")).then_some(wal) },
            None => Self { data: wal, wal: None },
        }
    }

    /// The commands that copy each directory to another name next to it.
    fn copy_commands(&self) -> String {
        let copy = |path: &String| {
            // `cp -a` would only copy a symbolic link itself.
            let from = if Path::new(path).is_symlink() { format!("{path}/.") } else { path.clone() };
            format!("`cp -a {} {}`", quoted(&from), quoted(&format!("{path}.copy")))
        };
        std::iter::once(&self.data).chain(&self.wal).map(copy).collect::<Vec<_>>().join(" and ")
    }

    /// The steps that move the member's files away.
    fn move_commands(&self) -> String {
        let rename = |path: &str| format!("`mv {} {}`", quoted(path), quoted(&format!("{path}.damaged")));
        let data = rename(&if must_stay(&self.data) { format!("{}/member", self.data) } else { self.data.clone() });
        match &self.wal {
            None => data,
            Some(wal) if must_stay(wal) => format!("{data}, and the files in {} to another directory", quoted(wal)),
            Some(wal) => format!("{data} and {}", rename(wal)),
        }
    }
}

/// Whether a directory is a mount point, which can't be renamed, or a symbolic link, without which the member would use another
/// disk.
fn must_stay(directory: &str) -> bool {
    let path = Path::new(directory);
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    path.is_symlink()
        || device(path) != device(&path.join(".."))
        || found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Quotes a word for a shell if necessary.
#[must_use]
pub fn quoted(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=,+@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.into();
    }
    format!("'{}'", word.replace('\'', r"'\''")).into()
}

/// Adds specific advice to a refusal, depending on whether other members have the same data. This reads the whole directory, so
/// it should only be called for an error that ends the program.
#[must_use]
pub fn advise<M: Medium>(error: WalkError, wal_dir: &M, snap_dir: &M) -> WalkError {
    let WalkError::Refused(mut rejection) = error else { return error };
    if rejection.reason.is_damage() {
        let paths = DataPaths::of(wal_dir, snap_dir);
        rejection.remedy = match salvage(wal_dir, snap_dir) {
            Ok(found) => for_directory(&paths, &found),
            Err(_) => format!("{}; restore a backup", keep(&paths)),
        };
    }
    WalkError::Refused(rejection)
}

fn for_directory(paths: &DataPaths, found: &Salvage) -> String {
    let own = found.contents.identity.member;
    match found.members.get(own) {
        Some(_) if found.members.iter().any(|member| member.id != own) => format!(
            "the other members have the data, and a start gets it from them, unless --ringd-rejoin is false. After a second \
             damage within a day, first move this member's files away ({})",
            paths.move_commands()
        ),
        Some(_) => format!("{}; {}", keep(paths), save(paths, found)),
        None => format!(
            "{}; {}. Or, if it is one of several members, start it while the others run, and it gets the data from them",
            keep(paths),
            save(paths, found)
        ),
    }
}

/// Advice for a directory that may be the only copy.
fn keep(paths: &DataPaths) -> String {
    let wal = paths.wal.as_ref().map_or_else(String::new, |wal| format!(" --wal-dir {}", quoted(wal)));
    let data = quoted(&paths.data);
    format!(
        "this may be the only copy of the data, so remove nothing: copy it first ({}); `ringwal verify {data}{wal}` shows what \
         is damaged",
        paths.copy_commands()
    )
}

fn save(paths: &DataPaths, found: &Salvage) -> String {
    let (data, last, known) = (&paths.data, found.last(), found.known_last);
    if last.get() == 0 {
        return "no complete state can be saved (`ringwal dump` shows single writes), so restore a backup".to_owned();
    }
    let wal = paths.wal.as_ref().map_or_else(String::new, |wal| format!(" --wal-dir {}", quoted(wal)));
    let (from, to) = (quoted(data), format!("{data}.saved"));
    let to = quoted(&to);
    format!(
        "`ringctl backup --salvage --data-dir {from}{wal} --backup-dir {to}` saves everything up to raft index {last} of \
         {known}, and ringd continues with --data-dir {to}; or restore a backup"
    )
}

/// Advice on how to replace a member that has lost its data. `others` are the other members of its cluster.
///
/// # Panics
/// If there are no other members.
#[must_use]
pub fn replace(own: &KnownMember, others: &[&KnownMember]) -> String {
    assert!(!others.is_empty(), "a single member cannot be replaced");
    let clients: Vec<&str> = others.iter().flat_map(|other| &other.client_urls).map(String::as_str).collect();
    let endpoints =
        if clients.is_empty() { String::new() } else { format!(" --endpoints {}", quoted(&clients.join(","))) };
    let name = if own.name.is_empty() { "NAME" } else { &own.name };
    // `member add` accepts one URL.
    let url = own.peer_urls.first().map_or("URL", String::as_str);
    let urls = others.iter().flat_map(|other| other.peer_urls.iter().map(|url| (other.name.as_str(), url.as_str())));
    let cluster: Vec<String> = urls.chain([(name, url)]).map(|(name, url)| format!("{name}={url}")).collect();
    let (id, name, url, cluster) = (own.id, quoted(name), quoted(url), cluster.join(","));
    let leave = if others.len() > 1 {
        format!("run `ringctl{endpoints} member remove {id}`")
    } else {
        // Without the lost member, there is no quorum to remove it.
        "restart the other member once with --force-new-cluster, because one of two members has no quorum".to_owned()
    };
    format!(
        "replace it: {leave}, then `ringctl{endpoints} member add {name} {url}`, then start it with its own settings, but \
         `--initial-cluster-state existing --initial-cluster {}`",
        quoted(&cluster)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_commands_keep_a_symbolic_link_and_act_on_its_files() {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(scratch.path().join("disk/member")).unwrap();
        std::os::unix::fs::symlink("disk", scratch.path().join("link")).unwrap();
        let commands = |name: &str| {
            let paths = DataPaths { data: scratch.path().join(name).display().to_string(), wal: None };
            let text = format!("{} {}", paths.copy_commands(), paths.move_commands());
            text.replace(&format!("{}/", scratch.path().display()), "").replace('\'', "")
        };
        assert_eq!(commands("disk"), "`cp -a disk disk.copy` `mv disk disk.damaged`");
        assert_eq!(commands("link"), "`cp -a link/. link.copy` `mv link/member link/member.damaged`");
    }
}
