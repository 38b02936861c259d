//! `snapshot` and `hashkv`: saves a snapshot of a running member, and inspects or restores snapshot files without a server.

use std::collections::{BTreeMap, HashSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{self, SHA256};
use indicatif::ProgressBar;
use ringd_failover::Health;
use ringd_messages::v3::{Method, SnapshotResponse, StatusResponse};
use ringd_storage::dir::datadir::{DataDir, DataDirError};
use ringd_storage::dir::new_data_dir::NewDataDir;
use ringd_storage::dir::private;
use ringd_storage::etcd::bolt_reader::BoltFault;
use ringd_storage::etcd::file::{self, EtcdFault, EtcdFile, EtcdFileError, MissingWrites, Status};
use ringd_storage::etcd::hash::hash_keys;
use ringd_storage::etcd::import::{self, ImportSummary, InitialMember};
use ringd_storage::etcd::schema::{VersionKey, bucket, name};
use ringd_storage::ids::{Revision, UnixNanos};
use ringd_storage::io::fs::FsFile;
use ringd_storage::log::format::{Identity, PAGE_BYTES};
use ringd_storage::log::recover::note_empty_start;
use ringd_storage::log::wal::{Wal, WalOptions};
use ringd_storage::payload::MemberRecord;
use ringd_storage::payload::key_value::KeyValueRecord;
use ringd_storage::payload::members::{cluster_id, member_id};
use serde_json::{Value, json};

use super::bump;
use super::error::{V3Error, V3Exit, V3Result};
use super::print::ResponseText;
use super::rpc::{GrpcEndpoint, RpcClient, RpcError};
use crate::command::AsyncInvocation;
use crate::go::format_size;
use crate::input::list_items;
use crate::new_dir::{self, NewDirError};
use crate::{output, terminal};

/// A snapshot ends with the hash of all bytes before it.
const HASH_BYTES: usize = 32;
const BACKUP_ADVICE: &str =
    "Without a quorum, copy the data on the member's host: ringctl backup --data-dir DIR --backup-dir NEW-DIR";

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

    let (mut failures, mut advice) = (Vec::new(), None);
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
            Err(ReceiveError::NotStarted(name)) => {
                let why = format!(
                    "the member at {name} serves no clients: it is still starting, or has had no quorum since its start"
                );
                // The client has found no better member.
                if failures.contains(&why) {
                    break;
                }
                client.note_error(&RpcError::not_connected(&why));
                failures.push(why);
                advice = Some(BACKUP_ADVICE.to_owned());
            }
            Err(ReceiveError::Call(error)) => {
                remove_partial(&partial);
                return Err(error.into());
            }
            Err(ReceiveError::File(error)) => {
                remove_partial(&partial);
                return Err(write_error(&partial, &error));
            }
        }
    }

    remove_partial(&partial);
    let last = failures.pop().unwrap_or_default();
    failures.extend(advice);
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
    /// The member with this endpoint waits for a quorum before it serves its first call.
    NotStarted(String),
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

/// Fails if the member keeps calls waiting, as it does from its start until it has had a quorum. A snapshot has no time limit.
async fn expect_started(client: &RpcClient) -> Result<(), ReceiveError> {
    match (client.call_once::<StatusResponse>(Method::Status, &()).await, client.endpoint_in_use()) {
        // Unlike a paused member, it answers `/health`.
        (Err(RpcError::Deadline(_)), Some(GrpcEndpoint { name, url, .. }))
            if client.settings().http_client().health(url) == Ok(false) =>
        {
            Err(ReceiveError::NotStarted(name.clone()))
        }
        (Err(error), _) if error.is_unprocessed() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Replaces the contents of `file` with a complete snapshot.
async fn receive(client: &RpcClient, mut file: &mut File) -> Result<(), ReceiveError> {
    io::Seek::rewind(&mut file)?;
    file.set_len(0)?;

    expect_started(client).await?;
    let (GrpcEndpoint { name, .. }, health) = client.check().await?;

    let mut stream = client.open_stream(Method::Snapshot, &[]).await?;
    stream.send(&[], true).await?;
    let (mut hash, mut last, mut bar) = (digest::Context::new(&SHA256), Vec::new(), None::<ProgressBar>);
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
    if let Some(bar) = &bar {
        bar.finish_and_clear();
    }
    if hash.finish().as_ref() != last {
        return Err(RpcError::unexpected_response("the snapshot is incomplete: its hash does not match").into());
    }

    if health == Health::Unavailable {
        output::eprintln(&format!(
            "Warning: the member at {name} has no leader or is behind, so the snapshot may lack the latest writes. If other \
             members have a quorum, save a snapshot there."
        ));
    }
    Ok(())
}

/// Syncs the file, and then gives the file its final name.
pub fn publish(file: &File, partial: &Path, path: &Path) -> io::Result<()> {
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

fn status_fields(out: &mut ResponseText, status: &Status) {
    out.field("Hash", status.hash);
    out.field("Revision", status.revision);
    out.field("Keys", status.keys);
    out.field("Size", status.bytes);
}

pub async fn status(call: &AsyncInvocation) -> V3Result {
    let (_, status) = open_for_status(call)?;
    let (row, json) = (status_row(&status), || status_json(&status));
    call.printer.print_rows(&STATUS_COLUMNS, &[row], &(), json, |out| status_fields(out, &status))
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
        &columns,
        &[row],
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
        &["hash", "hash revision", "compact revision"],
        &[row],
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
    let file = Path::new(call.only_argument(RESTORE_NEEDS)?);
    Restore::begin(call, "exists")?.finish(file, true)
}

/// `snapshot restore` of etcdutl, which has another error message.
pub async fn etcdutl_restore(call: &AsyncInvocation) -> V3Result {
    let file = Path::new(call.only_argument(RESTORE_NEEDS)?);
    Restore::begin(call, "not empty or could not be read")?.finish(file, true)
}

const RESTORE_NEEDS: &str = "snapshot restore requires exactly one argument";

/// Size of the log's first segment. The member creates others.
const SEGMENT_BYTES: u64 = 1024 * PAGE_BYTES;

/// Opens a snapshot file. Like in etcdctl, the message for an I/O error begins with `step`, such as `open`.
fn open_file(step: &str, path: &Path, may_lack_hash: bool) -> Result<EtcdFile<FsFile>, String> {
    file::inspect(path, may_lack_hash).map_err(|EtcdFileError { path, fault }| match fault {
        EtcdFault::Io(source) => format!("{step} {path}: {}", ringd_client::plain(&source)),
        EtcdFault::NoHash => "snapshot missing hash but --skip-hash-check=false".to_owned(),
        other => format!("{path}: {other}"),
    })
}

/// A data directory that waits for its snapshot.
pub struct Restore<'a> {
    skip_hash_check: bool,
    /// How much the revision increases.
    bump_revision: u64,
    name: &'a str,
    cluster: InitialCluster,
    initial_cluster_token: &'a str,
    data_dir: PathBuf,
    target: NewDataDir,
}

/// The initial members of a cluster by name, with their peer URLs.
type InitialCluster = BTreeMap<String, Vec<String>>;

/// Parses `NAME=URL,...`.
fn cluster(text: &str) -> Result<InitialCluster, String> {
    let mut cluster = InitialCluster::new();
    for pair in list_items(text).map_err(|why| format!("--initial-cluster: {why}"))? {
        let (name, url) = pair.split_once('=').ok_or_else(|| format!("--initial-cluster: {pair:?} is not NAME=URL"))?;
        if !url.starts_with("http://") && !url.starts_with("https://") && ringd_input::socket_path(url).is_none() {
            return Err(format!("URL scheme must be http, https, unix, or unixs: {url}"));
        }
        if cluster.values().flatten().any(|known| known == url) {
            return Err(format!("initial cluster {text} has duplicate url"));
        }
        cluster.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    Ok(cluster)
}

/// Checks that the cluster contains the member with the advertised URLs. Host names may be looked up.
fn check_member(cluster: &InitialCluster, name: &str, advertised: &str) -> Result<(), String> {
    let own = cluster
        .get(name)
        .ok_or_else(|| format!("couldn't find local name {name:?} in the initial cluster configuration"))?;
    let mut urls = list_items(advertised).map_err(|why| format!("--initial-advertise-peer-urls: {why}"))?;
    if urls.is_empty() {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {advertised}"));
    }
    let failure = match ringd_dns::same_urls(own, &urls) {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(error) => format!(" ({error})"),
    };

    let mut known: Vec<String> = own.iter().map(|url| format!("{name}={url}")).collect();
    known.sort_unstable();
    urls.sort_unstable();
    let (known, urls) = (known.join(","), urls.join(","));
    Err(format!("--initial-cluster has {known} but missing from --initial-advertise-peer-urls={urls}{failure}"))
}

impl<'a> Restore<'a> {
    /// Checks the flags, and begins the data directory. `occupied` ends the error message if the directory isn't empty.
    pub fn begin(call: &'a AsyncInvocation, occupied: &str) -> Result<Self, V3Error> {
        let bump_revision = call.flags.uint("bump-revision");
        if (bump_revision > 0) != call.flags.is_set("mark-compacted") {
            return Err(V3Error::arguments("--mark-compacted required if --revision-bump > 0"));
        }
        let given = |name, default| call.flags.given(name).unwrap_or(default);
        let name = given("name", DEFAULT_NAME);
        let cluster = cluster(given("initial-cluster", DEFAULT_CLUSTER)).map_err(V3Error::general)?;
        check_member(&cluster, name, given("initial-advertise-peer-urls", DEFAULT_PEER_URL))
            .map_err(V3Error::general)?;

        let data_dir = call.flags.text("data-dir").map_or_else(|| format!("{name}.etcd").into(), PathBuf::from);
        let wal_dir = call.flags.text("wal-dir").map(Path::new);
        let is_occupied =
            |error: &io::Error| matches!(error.kind(), io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::NotADirectory);
        let target = NewDataDir::create(&data_dir, wal_dir).map_err(|error| {
            V3Error::general(match error {
                DataDirError::Io { path, source, .. } if is_occupied(&source) && path == data_dir => {
                    format!("data-dir {:?} {occupied}", path.display().to_string())
                }
                DataDirError::Io { path, source, .. } if is_occupied(&source) && Some(path.as_path()) == wal_dir => {
                    format!("wal-dir {:?} exists", path.display().to_string())
                }
                other => other.to_string(),
            })
        })?;
        Ok(Self {
            skip_hash_check: call.flags.is_set("skip-hash-check"),
            bump_revision,
            name,
            cluster,
            initial_cluster_token: given("initial-cluster-token", DEFAULT_TOKEN),
            data_dir,
            target,
        })
    }

    /// A path for a snapshot that is only needed for this restore.
    pub fn download_path(&self) -> PathBuf {
        self.target.scratch_path("snapshot")
    }

    /// Fills the directory from the snapshot at `path`. With `leaves_copy`, it also gets a copy of the file, where etcd has its
    /// database.
    pub fn finish(self, path: &Path, leaves_copy: bool) -> V3Result {
        output::eprintln(&self.run(path, leaves_copy).map_err(V3Error::general)?);
        Ok(())
    }

    /// Returns a message about the contents of the directory.
    fn run(self, path: &Path, leaves_copy: bool) -> Result<String, String> {
        let mut file = open_file("open", path, self.skip_hash_check)?;
        match file.check_log(path) {
            Ok(()) => {}
            // `--skip-hash-check` exists for copies of a database, which have no log.
            Err(unknown @ MissingWrites::Unknown(_)) => {
                output::eprintln(&format!("Warning: {}: {unknown}", path.display()));
            }
            Err(missing) => {
                return Err(format!(
                    "{}: {missing}. To restore the database without these writes, copy it to another directory first",
                    path.display()
                ));
            }
        }

        let mut restored = path.to_owned();
        if self.bump_revision > 0 {
            restored = self.target.scratch_path("bumped");
            file = bump::copy(&file, self.bump_revision, &restored)?;
        }
        let (identity, found) = self.write(&file, self.target.directory()).map_err(|error| error.to_string())?;
        drop(file);
        if leaves_copy {
            self.target.directory().leave_copy(&restored).map_err(|error| error.to_string())?;
        }
        self.target.publish(&identity).map_err(|error| error.to_string())?;

        let Identity { cluster, member } = identity;
        Ok(format!(
            "restored {} at revision {} to {}: {} versions of keys, {} leases, {} users; added member {member} to the new cluster \
             {cluster}",
            path.display(),
            found.revision,
            self.data_dir.display(),
            found.versions,
            found.leases,
            found.users,
        ))
    }

    fn write(&self, file: &EtcdFile<FsFile>, directory: &DataDir) -> Result<(Identity, ImportSummary), NewDirError> {
        let token = file.token(self.initial_cluster_token);
        let members = self.cluster.values().map(|urls| MemberRecord {
            id: member_id(urls, &token),
            name: "",
            peer_urls: urls.iter().map(String::as_str).collect(),
            client_urls: Vec::new(),
        });
        let members: Vec<MemberRecord<'_>> = members.collect();
        let own = member_id(&self.cluster[self.name], &token);
        let identity = Identity { cluster: cluster_id(members.iter().map(|member| member.id)), member: own };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let founder = InitialMember { identity, members: &members, now: UnixNanos::new(now as u64) };
        let written = import::write_state(file, &founder, directory.snap().clone());
        let (marker, found) = written.map_err(|error| NewDirError::Other(error.to_string()))?;
        if members.len() > 1 {
            note_empty_start(directory.wal()).map_err(|error| NewDirError::Log(error.to_string()))?;
        }
        let options =
            WalOptions { segment_bytes: SEGMENT_BYTES, epoch_seed: new_dir::random_id()?, ..WalOptions::default() };
        let mut wal = Wal::create(directory.wal().clone(), identity, options)?;
        import::begin_log(&mut wal, marker).map_err(|error| NewDirError::Log(error.to_string()))?;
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
