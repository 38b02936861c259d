//! `snapshot` and `hashkv`: saves a snapshot of a running member, and inspects or restores snapshot files without a server.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use indicatif::ProgressBar;
use ringd_messages::{Method, SnapshotResponse};
use ringd_storage::bolt_reader::BoltFault;
use ringd_storage::datadir::DataDir;
use ringd_storage::etcd_file::{self, EtcdFault, EtcdFile, EtcdFileError, MissingWrites, Status};
use ringd_storage::etcd_hash::hash_keys;
use ringd_storage::etcd_import::{self, ImportSummary, InitialMember};
use ringd_storage::etcd_schema::{VersionKey, bucket, name};
use ringd_storage::format::{Identity, PAGE_BYTES};
use ringd_storage::fs::FsFile;
use ringd_storage::ids::{Revision, UnixNanos};
use ringd_storage::members::{cluster_id, member_id};
use ringd_storage::payload::MemberRecord;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::private;
use ringd_storage::recover::note_empty_start;
use ringd_storage::wal::{Wal, WalOptions};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::bump::BumpedCopy;
use super::error::{V3Error, V3Exit, V3Result};
use super::print::AnswerText;
use super::rpc::{RpcClient, RpcError};
use crate::command::AsyncInvocation;
use crate::go::format_size;
use crate::input::list_items;
use crate::new_dir::{self, NewDirError};
use crate::{output, terminal};

/// A snapshot ends with the hash of all bytes before it.
const HASH_BYTES: usize = 32;

pub async fn save(call: &AsyncInvocation) -> V3Result {
    let path = PathBuf::from(call.only_argument("snapshot save expects one argument")?);
    save_to(&call.client().await?, &path).await?;
    output::println(&format!("Snapshot saved at {}", path.display()));
    Ok(())
}

/// Saves a snapshot. The file gets its final name when it is complete and on the disk.
pub async fn save_to(client: &RpcClient, path: &Path) -> V3Result {
    let partial = PathBuf::from(format!("{}.part", path.display()));
    let mut file = private::create(&partial).map_err(|error| {
        let why = format!("could not open {0} (open {0}: {1})", partial.display(), ringd_client::plain(&error));
        V3Error::new(V3Exit::Interrupted, why)
    })?;
    let mut failures = Vec::new();
    for _ in 0..client.settings().endpoints.len() {
        match receive(client, &mut file).await {
            Ok(()) => {
                return publish(&file, &partial, path).map_err(|error| {
                    remove_partial(&partial);
                    write_error(path, &error)
                });
            }
            Err(ReceiveError::Call(error)) if error.is_temporary() => {
                client.note_error(&error);
                failures.push(error.to_string());
            }
            Err(stop) => {
                remove_partial(&partial);
                return Err(match stop {
                    ReceiveError::Call(error) => error.into(),
                    ReceiveError::File(error) => write_error(&partial, &error),
                });
            }
        }
    }
    remove_partial(&partial);
    let last = failures.pop().unwrap_or_default();
    Err(V3Error { details: failures, ..V3Error::general(last) })
}

fn write_error(path: &Path, error: &io::Error) -> V3Error {
    V3Error::new(V3Exit::Interrupted, format!("could not write {} ({})", path.display(), ringd_client::plain(error)))
}

/// Removes an incomplete file. It does no harm if this fails.
fn remove_partial(partial: &Path) {
    fs::remove_file(partial).ok();
}

/// Why a snapshot couldn't be received.
enum ReceiveError {
    Call(RpcError),
    File(io::Error),
}

impl From<RpcError> for ReceiveError {
    fn from(error: RpcError) -> ReceiveError {
        ReceiveError::Call(error)
    }
}

impl From<io::Error> for ReceiveError {
    fn from(error: io::Error) -> ReceiveError {
        ReceiveError::File(error)
    }
}

/// Replaces the contents of `file` with a complete snapshot.
async fn receive(client: &RpcClient, mut file: &mut File) -> Result<(), ReceiveError> {
    io::Seek::rewind(&mut file)?;
    file.set_len(0)?;
    let mut stream = client.open_stream(Method::Snapshot, &[]).await?;
    stream.send(&[], true).await?;
    let (mut hash, mut last, mut bar) = (Sha256::new(), Vec::new(), None::<ProgressBar>);
    while let Some(SnapshotResponse { blob, remaining_bytes, .. }) = stream.next_message().await? {
        let length = blob.len() as u64;
        bar.get_or_insert_with(|| terminal::progress(length + remaining_bytes, "snapshot", true)).inc(length);
        file.write_all(&blob)?;
        // Only the end of the stream shows which bytes are the hash.
        last.extend_from_slice(&blob);
        let (known, rest) = last.split_at(last.len().saturating_sub(HASH_BYTES));
        hash.update(known);
        last = rest.to_vec();
    }
    bar.iter().for_each(ProgressBar::finish_and_clear);
    if hash.finalize().as_slice() != last {
        return Err(RpcError::unexpected_answer("the snapshot is incomplete: its hash does not match").into());
    }
    Ok(())
}

/// Syncs the file, and then gives the file its final name.
fn publish(file: &File, partial: &Path, path: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(partial, path)?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder)?.sync_all()
}

/// By default, the new cluster has one member with this name and URL.
pub const DEFAULT_NAME: &str = "default";
pub const DEFAULT_PEER_URL: &str = "http://localhost:2380";
pub const DEFAULT_CLUSTER: &str = "default=http://localhost:2380";
pub const DEFAULT_TOKEN: &str = "etcd-cluster";

/// Opens the file that `snapshot status` describes.
fn open_for_status(call: &AsyncInvocation) -> Result<(EtcdFile<FsFile>, Status), V3Error> {
    let path = Path::new(call.only_argument("snapshot status requires exactly one argument")?);
    let file = open_file("stat", path, true).map_err(V3Error::general)?;
    let status = file.status().map_err(|error| V3Error::general(format!("{}: {error}", path.display())))?;
    Ok((file, status))
}

/// The columns that `snapshot status` of etcdctl and etcdutl have in common.
const STATUS_COLUMNS: [&str; 4] = ["hash", "revision", "total keys", "total size"];

fn status_row(status: &Status) -> Vec<String> {
    let bytes = format_size(status.bytes.cast_signed());
    vec![format!("{:x}", status.hash), status.revision.to_string(), status.keys.to_string(), bytes]
}

fn status_json(status: &Status) -> Value {
    json!({
        "hash": status.hash,
        "revision": status.revision,
        "totalKey": status.keys,
        "totalSize": status.bytes,
    })
}

fn status_fields(out: &mut AnswerText, status: &Status) {
    out.field("Hash", status.hash);
    out.field("Revision", status.revision);
    out.field("Keys", status.keys);
    out.field("Size", status.bytes);
}

pub async fn status(call: &AsyncInvocation) -> V3Result {
    let (_, status) = open_for_status(call)?;
    let (row, json) = (status_row(&status), || status_json(&status));
    call.printer.print_rows((&STATUS_COLUMNS, &[row]), &(), json, |out| status_fields(out, &status))
}

/// `snapshot status` of etcdutl: it also prints the version of the file, and only counts keys that exist.
pub async fn etcdutl_status(call: &AsyncInvocation) -> V3Result {
    let (file, status) = open_for_status(call)?;
    let keys = count_keys(&file).map_err(V3Error::general)?;
    let version = storage_version(&file).map_err(V3Error::general)?;
    let status = Status { keys, ..status };
    let columns = [&STATUS_COLUMNS[..], &["version"]].concat();
    let mut row = status_row(&status);
    row.push(version.clone());
    let mut json = status_json(&status);
    json["version"] = json!(version);
    call.printer.print_rows(
        (&columns, &[row]),
        &(),
        || json,
        |out| {
            status_fields(out, &status);
            out.field("Version", &version);
        },
    )
}

/// The number of keys that exist at the newest revision.
fn count_keys(file: &EtcdFile<FsFile>) -> Result<u64, BoltFault> {
    let mut existing = HashSet::new();
    let Some(mut items) = file.items(bucket::KEY)? else { return Ok(0) };
    while let Some(item) = items.next()? {
        let Some(record) = KeyValueRecord::decode(item.value) else { continue };
        if VersionKey::decode(item.key).is_some_and(|version| version.is_deletion) {
            existing.remove(record.key);
        } else {
            existing.insert(record.key.to_vec());
        }
    }
    Ok(existing.len() as u64)
}

/// The version of etcd whose format the file has. Before 3.6, only the version of the cluster is known.
fn storage_version(file: &EtcdFile<FsFile>) -> Result<String, BoltFault> {
    let version = match file.value(bucket::META, "storageVersion")? {
        Some(version) => Some(version),
        None => file.value(bucket::CLUSTER, name::CLUSTER_VERSION)?,
    };
    Ok(String::from_utf8_lossy(&version.unwrap_or_default()).into_owned())
}

/// Prints the same hash as `endpoint hashkv` for a server with these keys.
pub async fn hashkv(call: &AsyncInvocation) -> V3Result {
    let [path] = call.args.as_slice() else {
        return Err(V3Error::general(format!("accepts 1 arg(s), received {}", call.args.len())));
    };
    let path = Path::new(path);
    let file = open_file("open", path, true).map_err(V3Error::general)?;
    let revision = Some(call.flags.int("rev")).filter(|revision| *revision > 0);
    let found = hash_keys(&file, revision.map(|revision| Revision::new(revision.cast_unsigned())));
    let found = found.map_err(|error| V3Error::general(format!("{}: {error}", path.display())))?;
    // etcd returns -1 if nothing was compacted.
    let compacted = if found.compacted == Revision::ZERO { -1 } else { found.compacted.get().cast_signed() };
    let row = vec![found.hash.to_string(), found.revision.to_string(), compacted.to_string()];
    call.printer.print_rows(
        (&["hash", "hash revision", "compact revision"], &[row]),
        &(),
        || json!({ "hash": found.hash, "hashRevision": found.revision.get(), "compactRevision": compacted }),
        |out| {
            out.field("Hash", found.hash);
            out.field("Hash revision", found.revision);
            out.field("Compact revision", compacted);
        },
    )
}

pub async fn restore(call: &AsyncInvocation) -> V3Result {
    restore_from(call, Path::new(call.only_argument(RESTORE_NEEDS)?), true, "exists")
}

/// `snapshot restore` of etcdutl, which has another error message.
pub async fn etcdutl_restore(call: &AsyncInvocation) -> V3Result {
    restore_from(call, Path::new(call.only_argument(RESTORE_NEEDS)?), true, "not empty or could not be read")
}

const RESTORE_NEEDS: &str = "snapshot restore requires exactly one argument";

/// Creates the data directory that the flags describe. `occupied` ends the error message if the directory isn't empty.
pub fn restore_from(call: &AsyncInvocation, file: &Path, leaves_copy: bool, occupied: &str) -> V3Result {
    let bump_revision = call.flags.uint("bump-revision");
    if (bump_revision > 0) != call.flags.is_set("mark-compacted") {
        return Err(V3Error::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    let (text, given) = (|name| call.flags.text(name), |name| call.flags.given(name));
    let options = RestoreOptions {
        file,
        skip_hash_check: call.flags.is_set("skip-hash-check"),
        leaves_copy,
        bump_revision,
        occupied,
        name: given("name").unwrap_or(DEFAULT_NAME),
        initial_cluster: given("initial-cluster").unwrap_or(DEFAULT_CLUSTER),
        initial_cluster_token: given("initial-cluster-token").unwrap_or(DEFAULT_TOKEN),
        initial_advertise_peer_urls: given("initial-advertise-peer-urls").unwrap_or(DEFAULT_PEER_URL),
        data_dir: text("data-dir").map(PathBuf::from),
        wal_dir: text("wal-dir").map(PathBuf::from),
    };
    output::eprintln(&options.run().map_err(V3Error::general)?);
    Ok(())
}

/// Size of the log's first segment. The member creates others.
const SEGMENT_BYTES: u64 = 1024 * PAGE_BYTES;

/// Opens a snapshot file. Like in etcdctl, the message for an I/O error begins with `step`, such as `open`.
fn open_file(step: &str, path: &Path, may_lack_hash: bool) -> Result<EtcdFile<FsFile>, String> {
    etcd_file::inspect(path, may_lack_hash).map_err(|EtcdFileError { path, fault }| match fault {
        EtcdFault::Io(source) => format!("{step} {path}: {}", ringd_client::plain(&source)),
        EtcdFault::NoHash => "snapshot missing hash but --skip-hash-check=false".to_owned(),
        other => format!("{path}: {other}"),
    })
}

/// The settings of `snapshot restore`.
struct RestoreOptions<'a> {
    file: &'a Path,
    skip_hash_check: bool,
    /// Whether the data directory also gets a copy of the file, where etcd has its database.
    leaves_copy: bool,
    /// How much the revision increases.
    bump_revision: u64,
    /// The end of the error message if the data directory isn't empty.
    occupied: &'a str,
    name: &'a str,
    /// `NAME=URL,...`.
    initial_cluster: &'a str,
    initial_cluster_token: &'a str,
    initial_advertise_peer_urls: &'a str,
    data_dir: Option<PathBuf>,
    wal_dir: Option<PathBuf>,
}

/// The initial members of a cluster by name, with their peer URLs.
type InitialCluster = BTreeMap<String, Vec<String>>;

/// Parses `NAME=URL,...`.
fn cluster(text: &str) -> Result<InitialCluster, String> {
    let mut cluster = InitialCluster::new();
    for pair in list_items(text).map_err(|why| format!("--initial-cluster: {why}"))? {
        let (name, url) = pair.split_once('=').ok_or_else(|| format!("--initial-cluster: {pair:?} is not NAME=URL"))?;
        if !["http://", "https://", "unix://", "unixs://"].iter().any(|scheme| url.starts_with(scheme)) {
            return Err(format!("URL scheme must be http, https, unix, or unixs: {url}"));
        }
        if cluster.values().flatten().any(|known| known == url) {
            return Err(format!("initial cluster {text} has duplicate url"));
        }
        cluster.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    Ok(cluster)
}

/// Checks that the cluster contains the member with exactly the advertised URLs.
fn check_member(cluster: &InitialCluster, name: &str, advertised: &str) -> Result<(), String> {
    let own = cluster
        .get(name)
        .ok_or_else(|| format!("couldn't find local name {name:?} in the initial cluster configuration"))?;
    let mut known: Vec<&str> = own.iter().map(String::as_str).collect();
    let urls = list_items(advertised).map_err(|why| format!("--initial-advertise-peer-urls: {why}"))?;
    if urls.is_empty() {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {advertised}"));
    }
    let mut urls: Vec<&str> = urls.iter().map(String::as_str).collect();
    known.sort_unstable();
    urls.sort_unstable();
    if known == urls {
        return Ok(());
    }
    let known: Vec<String> = known.iter().map(|url| format!("{name}={url}")).collect();
    let (known, urls) = (known.join(","), urls.join(","));
    Err(format!("--initial-cluster has {known} but missing from --initial-advertise-peer-urls={urls}"))
}

impl RestoreOptions<'_> {
    /// Creates the directory. Returns a message about its contents.
    fn run(&self) -> Result<String, String> {
        let cluster = cluster(self.initial_cluster)?;
        check_member(&cluster, self.name, self.initial_advertise_peer_urls)?;
        let data_dir = self.data_dir.clone().unwrap_or_else(|| PathBuf::from(format!("{}.etcd", self.name)));
        let is_empty = || fs::read_dir(&data_dir).is_ok_and(|mut entries| entries.next().is_none());
        if data_dir.exists() && !is_empty() {
            return Err(format!("data-dir {:?} {}", data_dir.display().to_string(), self.occupied));
        }
        if let Some(dir) = self.wal_dir.as_ref().filter(|dir| dir.exists()) {
            return Err(format!("wal-dir {:?} exists", dir.display().to_string()));
        }
        let file = open_file("open", self.file, self.skip_hash_check)?;
        match file.check_log(self.file) {
            Ok(()) => {}
            // `--skip-hash-check` exists for copies of a database, which have no log.
            Err(unknown @ MissingWrites::Unknown(_)) => {
                output::eprintln(&format!("Warning: {}: {unknown}", self.file.display()));
            }
            Err(missing) => {
                return Err(format!(
                    "{}: {missing}. To restore the database without these writes, copy it to another directory first",
                    self.file.display()
                ));
            }
        }
        let bumped = match self.bump_revision {
            0 => None,
            amount => Some(BumpedCopy::create(&file, amount, &data_dir)?),
        };
        let (file, path) = bumped.as_ref().map_or((&file, self.file), |copy| (&copy.file, copy.temporary.path()));
        let made = new_dir::create(&data_dir, self.wal_dir.as_deref(), |directory| {
            self.write(file, path, &cluster, directory)
        });
        let (Identity { cluster, member }, found) = made.map_err(|error| error.to_string())?;
        Ok(format!(
            "restored {} at revision {} to {}: {} versions of keys, {} leases, {} users; added member {member} to the new cluster \
             {cluster}",
            self.file.display(),
            found.revision,
            data_dir.display(),
            found.versions,
            found.leases,
            found.users,
        ))
    }

    fn write(
        &self,
        file: &EtcdFile<FsFile>,
        path: &Path,
        cluster: &InitialCluster,
        directory: &DataDir,
    ) -> Result<(Identity, ImportSummary), NewDirError> {
        let token = file.token(self.initial_cluster_token);
        let members = cluster.values().map(|urls| MemberRecord {
            id: member_id(urls, &token),
            name: "",
            peer_urls: urls.iter().map(String::as_str).collect(),
            client_urls: Vec::new(),
        });
        let members: Vec<MemberRecord<'_>> = members.collect();
        let own = member_id(&cluster[self.name], &token);
        let identity = Identity { cluster: cluster_id(members.iter().map(|member| member.id)), member: own };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let founder = InitialMember { identity, members: &members, now: UnixNanos::new(now as u64) };
        let written = etcd_import::write_state(file, &founder, directory.snap().clone());
        let (marker, found) = written.map_err(|error| NewDirError::Other(error.to_string()))?;
        if members.len() > 1 {
            note_empty_start(directory.wal()).map_err(|error| NewDirError::Log(error.to_string()))?;
        }
        let options =
            WalOptions { segment_bytes: SEGMENT_BYTES, epoch_seed: new_dir::random_id()?, ..WalOptions::default() };
        let mut wal = Wal::create(directory.wal().clone(), identity, options)?;
        etcd_import::begin_log(&mut wal, marker).map_err(|error| NewDirError::Log(error.to_string()))?;
        directory.note_owner(&identity)?;
        if self.leaves_copy {
            directory.leave_copy(path)?;
        }
        Ok((identity, found))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_must_be_in_the_cluster() {
        let known = cluster("a=http://h:1,b=http://h:2,a=http://g:1").unwrap();
        assert_eq!(known["a"], ["http://h:1", "http://g:1"]);
        assert_eq!(check_member(&known, "a", "http://g:1,http://h:1"), Ok(()));
        assert_eq!(
            check_member(&known, "c", "").unwrap_err(),
            "couldn't find local name \"c\" in the initial cluster configuration"
        );
        assert_eq!(
            check_member(&known, "b", "http://h:3").unwrap_err(),
            "--initial-cluster has b=http://h:2 but missing from --initial-advertise-peer-urls=http://h:3"
        );
        for wrong in ["a", "a=h:1", "a=http://h:1,b=http://h:1"] {
            assert!(cluster(wrong).is_err(), "{wrong}");
        }
    }
}
