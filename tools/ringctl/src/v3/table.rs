//! All commands and flags of the v3 API. Parsing, help, completions and the manual page use these tables.

use super::{
    check, downgrade, endpoint, history, import, keys, lease, locks, maintenance, member, migrate, mirror, offline,
    snapshot, txn, users, watch,
};
use crate::command::CommandAction::{Async, Blocking, Group};
use crate::command::{CommandSpec, command};
use crate::decode::{DECODE, SHOW_SECRETS};
use crate::flags::{FlagKind, FlagSpec, flag};
use crate::key_history::{AT, LOG_DESCRIPTION, LOG_FLAGS};
use crate::undo;
use crate::v2::backup;
use crate::{completion, erase_history, help, takeover, top};

/// A command that is an async function.
macro_rules! run {
    ($function:path) => {
        Async(|call| Box::pin($function(call)))
    };
}

pub const GLOBAL_FLAGS: &[FlagSpec] = &[
    flag(&["auth-jwt-token"], FlagKind::Text, "token for authentication, instead of --user and --password")
        .with_variable("ETCDCTL_AUTH_JWT_TOKEN"),
    flag(&["cacert"], FlagKind::Text, "verify the certificates of servers with the CA certificates in this file")
        .with_variable("ETCDCTL_CACERT"),
    flag(&["cert"], FlagKind::Text, "file with the client certificate for TLS").with_variable("ETCDCTL_CERT"),
    flag(
        &["command-timeout"],
        FlagKind::Time,
        "timeout for each request, including connecting and retries; not for watches, snapshots or waiting for a lock",
    )
    .with_default("5s")
    .with_variable("ETCDCTL_COMMAND_TIMEOUT"),
    flag(&["debug"], FlagKind::Bool, "print the settings, and the endpoint of each call")
        .with_variable("ETCDCTL_DEBUG"),
    flag(&["dial-timeout"], FlagKind::Time, "timeout for each attempt to connect to an endpoint")
        .with_default("2s")
        .with_variable("ETCDCTL_DIAL_TIMEOUT"),
    flag(&["discovery-srv", "d"], FlagKind::Text, "domain name to query for SRV records describing cluster endpoints")
        .with_variable("ETCDCTL_DISCOVERY_SRV"),
    flag(
        &["discovery-srv-name"],
        FlagKind::Text,
        "with --discovery-srv: name of the cluster, if the domain has several",
    )
    .with_variable("ETCDCTL_DISCOVERY_SRV_NAME"),
    flag(&["endpoints"], FlagKind::List, "comma-separated gRPC endpoints; if one fails, the next one is used")
        .with_default("127.0.0.1:2379")
        .with_variable("ETCDCTL_ENDPOINTS"),
    flag(
        &["hex"],
        FlagKind::Bool,
        "print keys and values in hexadecimal in the output format simple, and the IDs of `member` in json",
    )
    .with_variable("ETCDCTL_HEX"),
    flag(&["insecure-discovery"], FlagKind::Bool, "with --discovery-srv: also use endpoints without TLS")
        .with_default("true")
        .with_variable("ETCDCTL_INSECURE_DISCOVERY"),
    flag(
        &["insecure-skip-tls-verify"],
        FlagKind::Bool,
        "skip server certificate verification (for testing purposes only)",
    )
    .with_variable("ETCDCTL_INSECURE_SKIP_TLS_VERIFY"),
    flag(
        &["insecure-transport"],
        FlagKind::Bool,
        "use no TLS for endpoints without a scheme; has no effect with --cacert, --cert or --key, which enable TLS",
    )
    .with_default("true")
    .with_variable("ETCDCTL_INSECURE_TRANSPORT"),
    flag(
        &["keepalive-time"],
        FlagKind::Time,
        "time between pings while a request is open; values below 10s count as 10s",
    )
    .with_default("2s")
    .with_variable("ETCDCTL_KEEPALIVE_TIME"),
    flag(&["keepalive-timeout"], FlagKind::Time, "close a connection if a ping is not answered within this time")
        .with_default("6s")
        .with_variable("ETCDCTL_KEEPALIVE_TIMEOUT"),
    flag(&["key"], FlagKind::Text, "file with the private key of --cert").with_variable("ETCDCTL_KEY"),
    flag(&["max-recv-bytes"], FlagKind::Size, "maximum size of a response in bytes (0: 2 GiB)")
        .with_default("0")
        .with_variable("ETCDCTL_MAX_RECV_BYTES"),
    flag(&["max-request-bytes"], FlagKind::Size, "maximum size of a request in bytes (0: the limit of the server)")
        .with_default("0")
        .with_variable("ETCDCTL_MAX_REQUEST_BYTES"),
    flag(&["password"], FlagKind::Text, "password for authentication; --user is then only the user name")
        .with_variable("ETCDCTL_PASSWORD"),
    flag(&["user"], FlagKind::Text, "username[:password] for authentication (prompt if password is not supplied)")
        .with_variable("ETCDCTL_USER"),
    flag(&["write-out", "w"], FlagKind::Text, "set the output format (fields, json, protobuf, simple, table)")
        .with_default("simple")
        .with_variable("ETCDCTL_WRITE_OUT"),
];

const PREV_KV: FlagSpec =
    flag(&["prev-kv"], FlagKind::Bool, "also print the key-value pairs as they were before the change");
const PREFIX: FlagSpec = flag(&["prefix"], FlagKind::Bool, "use all keys that begin with <key>");
const FROM_KEY: FlagSpec = flag(&["from-key"], FlagKind::Bool, "use all keys from <key> on, in byte order");
const HASH_REVISION: FlagSpec =
    flag(&["rev"], FlagKind::Int, "hash the history up to this revision (default: the newest)");
const PEER_URLS: FlagSpec = flag(&["peer-urls"], FlagKind::Text, "comma separated peer URLs of the member");
const CLUSTER: FlagSpec =
    flag(&["cluster"], FlagKind::Bool, "use the client URLs of all members, not only --endpoints");
const INTERACTIVE: FlagSpec = flag(
    &["interactive"],
    FlagKind::Bool,
    "ask for the password on the terminal; with =false, read it from standard input",
)
.with_default("true");
const AUTO_COMPACT: FlagSpec = flag(
    &["auto-compact"],
    FlagKind::Bool,
    "after the check, compact the history of all keys up to the newest revision",
);
const AUTO_DEFRAG: FlagSpec = flag(&["auto-defrag"], FlagKind::Bool, "after the check, run defrag for each endpoint");
const LOAD: FlagSpec =
    flag(&["load"], FlagKind::Text, "size of the workload: s (small), m (medium), l (large) or xl (xLarge)")
        .with_default("s");

const DEST_CACERT: FlagSpec =
    flag(&["dest-cacert"], FlagKind::Text, "like --cacert, for the cluster that the argument names");
const DEST_CERT: FlagSpec =
    flag(&["dest-cert"], FlagKind::Text, "like --cert, for the cluster that the argument names");
const DEST_INSECURE: FlagSpec = flag(
    &["dest-insecure-transport"],
    FlagKind::Bool,
    "use no TLS if the argument has no scheme; has no effect with --dest-cacert, --dest-cert or --dest-key",
)
.with_default("true");
const DEST_KEY: FlagSpec = flag(&["dest-key"], FlagKind::Text, "file with the private key of --dest-cert");

const ADVERTISED: FlagSpec = flag(
    &["initial-advertise-peer-urls"],
    FlagKind::Text,
    "Peer URLs of the member that gets the data directory; must match its URLs in --initial-cluster",
)
.with_default(snapshot::DEFAULT_PEER_URL);
const CLUSTER_OF: FlagSpec =
    flag(&["initial-cluster"], FlagKind::Text, "Names and peer URLs of all members of the new cluster: NAME=URL,...")
        .with_default(snapshot::DEFAULT_CLUSTER);
const CLUSTER_TOKEN: FlagSpec = flag(
    &["initial-cluster-token"],
    FlagKind::Text,
    "Text from which the IDs of the new cluster are derived; must be the same for all members",
)
.with_default(snapshot::DEFAULT_TOKEN);
const MEMBER_NAME: FlagSpec =
    flag(&["name"], FlagKind::Text, "Name of the member that gets the data directory, as in --initial-cluster")
        .with_default(snapshot::DEFAULT_NAME);

const MIGRATE_DESCRIPTION: &str = "\
--endpoints is the old cluster, of etcd or ringd. --dry-run lists what cannot be copied.

$ ringctl migrate --data-dir new.etcd       # create a data directory with the current state of the old cluster
$ ringd --data-dir new.etcd ...             # start the new cluster, here or on another host
$ ringctl migrate <new>                     # copy all changes since then, until it is interrupted
$ ringctl migrate <new> --reverse           # after clients switched to the new cluster, as a way back

For a new cluster with several members, use --save instead of --data-dir, start each member with ringd
--ringd-restore-from, and separate their endpoints with commas. --name and the --initial-* options only
apply to --data-dir. In both cases, the leases of the new cluster wait for migrate for up to an hour.

Revisions keep their numbers, compactions are repeated, and leases stay until they end in the old
cluster. The clusters are reported as equal if they have the same hash of all keys and their history. No
other client may write to the target cluster. An interrupted command can be started again, unless a lease
has expired in the target cluster. Later changes of users and roles are not copied.";

const DEFRAG_DESCRIPTION: &str = "\
A member of ringd writes a full snapshot and deletes the older ones, except for those that the key
history needs. It serves clients meanwhile. This fails if the disk has no space for the snapshot. In a
trial, the member also updates etcd's database. With --data-dir, the command only checks the directory.";

const IMPORT_DESCRIPTION: &str = "\
The command only writes keys that differ in the cluster. If the lease of a key has ended, the lease
is granted again, and a client has to renew it. Keys that the imported state does not have stay,
unless --delete removes them. Without <key>, all keys are imported.";

const PUT_DESCRIPTION: &str = "\
Without <value>, standard input is the value: ringctl put <key> < file

When <value> begins with '-', <value> is interpreted as a flag. To write such a value, insert '--':

$ ringctl put <key> -- <value>
$ ringctl put -- <key> <value>";

const TXN_DESCRIPTION: &str = "\
The command reads three blocks from standard input, and each ends with an empty line: comparisons,
the requests to run if all comparisons are true, and the requests to run otherwise.

$ ringctl txn <<'END'
mod(\"key1\") > \"0\"

put key1 \"overwrote-key1\"

put key1 \"created-key1\"

END

Comparison targets are create, mod, version, value and lease. Operators are =, !=, < and >.";

const WATCH_DESCRIPTION: &str = "\
A command after '--' runs for every event. It gets the environment variables ETCD_WATCH_REVISION,
ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE. The values of the last three are quoted.
ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END replace the arguments.
With -i, each line of standard input starts a watch (\"watch <key> [--prefix]\") or requests the
progress (\"progress\").
If a connection is lost, the watch continues at the next endpoint without missing events.";

const LEASE_TTL: &str = "TTL of this client's lease in seconds: other clients wait up to this long if it dies";

const LOCK_DESCRIPTION: &str = "\
The lock is held until Ctrl-C, or while the command runs. The command gets the environment variables
ETCD_LOCK_KEY and ETCD_LOCK_REV. ETCD_LOCK_REV increases with each holder, so that the protected
resource can reject earlier holders.";

const ELECT_DESCRIPTION: &str = "\
A candidate leads until Ctrl-C, or while its command runs. The command gets the environment
variables ETCD_LOCK_KEY and ETCD_LOCK_REV, and is stopped if the leadership is lost. With -l, each
leader is printed.";

const SNAPSHOT_DESCRIPTION: &str = "\
If there are several endpoints, the first one that answers is used. The file appears when it is
complete.";

const RESTORE_DESCRIPTION: &str = "\
The new data directory contains the keys with their history, the leases, users and roles of the
snapshot. For a cluster with several members, create a directory for each from the same file.";

const AUTH_DESCRIPTION: &str = "\
The command only affects API 3. API 2 has its own users and its own setting:
ETCDCTL_API=2 ringctl auth.";

const USER_ADD_DESCRIPTION: &str = "\
The user exists only in API 3. API 2 has its own users: ETCDCTL_API=2 ringctl user add.";

pub const COMMANDS: &[CommandSpec] = &[
    command(
        "get",
        "Prints a key or the keys in [key, range_end), with their values",
        "<key> [range_end]",
        run!(keys::get),
    )
    .with_flags(&[
        flag(
            &["consistency"],
            FlagKind::Text,
            "l: linearizable, which needs a quorum; s: serializable, which may return stale data",
        )
        .with_default("l"),
        flag(&["count-only"], FlagKind::Bool, "Print only the number of matching keys"),
        DECODE,
        FROM_KEY,
        flag(&["keys-only"], FlagKind::Bool, "Print the keys without their values"),
        flag(&["limit"], FlagKind::Int, "Print at most this many keys (0: no limit)").with_default("0"),
        flag(&["max-create-rev"], FlagKind::Int, "Skip keys created after this revision (0: no limit)")
            .with_default("0"),
        flag(&["max-mod-rev"], FlagKind::Int, "Skip keys last changed after this revision (0: no limit)")
            .with_default("0"),
        flag(&["min-create-rev"], FlagKind::Int, "Skip keys created before this revision").with_default("0"),
        flag(&["min-mod-rev"], FlagKind::Int, "Skip keys last changed before this revision").with_default("0"),
        flag(&["order"], FlagKind::Text, "Order of results; ASCEND or DESCEND (ASCEND by default)"),
        PREFIX,
        flag(&["print-value-only"], FlagKind::Bool, "Print only the values; requires the output format simple"),
        flag(&["rev"], FlagKind::Int, "Get the keys as they were at this revision").with_default("0: the newest"),
        SHOW_SECRETS,
        flag(
            &["sort-by"],
            FlagKind::Text,
            "Sort by KEY (default), VALUE, VERSION, CREATE (revision) or MODIFY (revision)",
        ),
        flag(&["stream"], FlagKind::Bool, "request the result in parts, for long lists (etcd 3.7)"),
    ]),
    command("put", "Sets the value of a key", "<key> [value]", run!(keys::put))
        .with_flags(&[
            flag(&["ignore-lease"], FlagKind::Bool, "keep the current lease of the key, which must exist"),
            flag(&["ignore-value"], FlagKind::Bool, "keep the current value of the key, which must exist"),
            flag(&["lease"], FlagKind::Text, "attach the key to the lease with this hexadecimal ID (0: no lease)")
                .with_default("0"),
            PREV_KV,
        ])
        .with_description(PUT_DESCRIPTION),
    command("del", "Removes the specified key or range of keys [key, range_end)", "<key> [range_end]", run!(keys::del))
        .with_flags(&[
            FROM_KEY,
            PREFIX,
            PREV_KV,
            flag(
                &["range"],
                FlagKind::Bool,
                "no effect: etcdctl waits for two seconds if [range_end] is given without this flag",
            ),
        ]),
    command("log", "Shows the changes of a key, and who made them", "<key>", run!(history::log))
        .with_flags(LOG_FLAGS)
        .with_description(LOG_DESCRIPTION),
    command("show", "Prints the value of a key at an earlier moment", "<key>", run!(history::show)).with_flags(&[
        AT,
        DECODE,
        SHOW_SECRETS,
    ]),
    command("restore", "Undoes deletions, or sets keys to an earlier state", "<key>", run!(super::undo::restore))
        .with_flags(undo::V3_FLAGS)
        .with_description(undo::DESCRIPTION),
    command("erase-history", "Erases the history of all keys up to a moment, on all members", "", run!(history::erase))
        .with_flags(erase_history::FLAGS)
        .with_description(erase_history::DESCRIPTION),
    command("takeover", "Ends the trial, and closes the way back to etcd", "[check...]", run!(history::take_over))
        .with_flags(takeover::FLAGS)
        .with_description(takeover::DESCRIPTION),
    command("txn", "Runs a transaction that is read from standard input", "", run!(txn::txn))
        .with_flags(&[flag(&["interactive", "i"], FlagKind::Bool, "print a prompt before each block of the input")])
        .with_description(TXN_DESCRIPTION),
    command(
        "watch",
        "Prints the changes of a key or a range of keys as they happen",
        "[key] [range_end] [-- command [args...]]",
        run!(watch::watch),
    )
    .with_flags(&[
        flag(&["interactive", "i"], FlagKind::Bool, "Read the watches from standard input"),
        PREFIX,
        PREV_KV,
        flag(
            &["progress-notify"],
            FlagKind::Bool,
            "also print the revision that the server sends periodically while there are no events",
        ),
        flag(&["rev"], FlagKind::Int, "Begin with the changes at this revision (0: only new changes)")
            .with_default("0"),
    ])
    .with_description(WATCH_DESCRIPTION),
    command("lease", "Grants, renews, lists and revokes leases", "", Group(LEASE)),
    command("lock", "Acquires a named lock", "<lockname> [command [args...]]", run!(locks::lock))
        .with_flags(&[flag(&["ttl"], FlagKind::Int, LEASE_TTL).with_default("10")])
        .with_description(LOCK_DESCRIPTION),
    command(
        "elect",
        "Runs as a candidate in a named election, or prints its leaders",
        "<election-name> [proposal] [-- command [args...]]",
        run!(locks::elect),
    )
    .with_flags(&[
        flag(&["listen", "l"], FlagKind::Bool, "print each leader, without being a candidate"),
        flag(&["ttl"], FlagKind::Int, LEASE_TTL).with_default("60"),
    ])
    .with_description(ELECT_DESCRIPTION),
    command("compaction", "Frees the quota of the versions before a revision", "<revision>", run!(keys::compaction))
        .with_description(
            "Reads and watches of earlier revisions then fail. The key history of ringd still has these versions:\n\
             erase-history removes them.",
        )
        .with_flags(&[flag(&["physical"], FlagKind::Bool, "wait until all old revisions have been removed")]),
    command("member", "Lists, adds, updates, promotes and removes members", "", Group(MEMBER)),
    command("endpoint", "Prints the health, status or hash of each endpoint", "", Group(ENDPOINT))
        .with_flags(&[CLUSTER]),
    command("alarm", "Lists and clears alarms, such as NOSPACE", "", Group(ALARM)),
    command(
        "defrag",
        "Frees disk space at each endpoint now; ringd also does that by itself",
        "",
        run!(maintenance::defrag),
    )
    .with_flags(&[
        CLUSTER,
        flag(&["data-dir"], FlagKind::Text, "only check that this data directory belongs to a stopped member of ringd"),
    ])
    .with_description(DEFRAG_DESCRIPTION),
    command(
        "move-leader",
        "Makes the member with this hexadecimal ID the leader of the cluster",
        "<transferee-member-id>",
        run!(maintenance::move_leader),
    ),
    command("downgrade", "Lowers the version that a cluster reports, for a downgrade of etcd", "", Group(DOWNGRADE)),
    command("snapshot", "Saves, restores and inspects snapshot files", "", Group(SNAPSHOT)),
    HASHKV,
    BACKUP,
    command("user", "Manages users and their roles, separately for each API", "", Group(USER)),
    command("role", "Manages roles and their permissions, separately for each API", "", Group(ROLE)),
    command("auth", "Enables, disables or shows authentication, separately for each API", "", Group(AUTH)),
    command("check", "Measures the performance or memory usage of a cluster with test writes", "", Group(CHECK)),
    command(
        "make-mirror",
        "Copies keys to another cluster, and then each change, until interrupted",
        "<destination>",
        run!(mirror::make_mirror),
    )
    .with_flags(&[
        DEST_CACERT,
        DEST_CERT,
        DEST_INSECURE,
        DEST_KEY,
        flag(
            &["dest-prefix"],
            FlagKind::Text,
            "prefix of the keys in the destination cluster (default: the value of --prefix)",
        ),
        flag(&["dest-password"], FlagKind::Text, "password for the destination cluster"),
        flag(&["dest-user"], FlagKind::Text, "username[:password] for the destination cluster"),
        flag(&["max-txn-ops"], FlagKind::Uint, "maximum number of writes in a transaction").with_default("128"),
        flag(&["no-dest-prefix"], FlagKind::Bool, "remove --prefix from the keys in the destination cluster"),
        flag(&["prefix"], FlagKind::Text, "copy only the keys that begin with this prefix"),
        flag(&["rev"], FlagKind::Int, "copy only the changes from this revision on").with_default("0: everything"),
    ]),
    command(
        "migrate",
        "Copies a cluster to a new one, including its history, and keeps both equal",
        "[endpoints of the new cluster]",
        run!(migrate::migrate),
    )
    .with_flags(&[
        flag(
            &["data-dir"],
            FlagKind::Text,
            "create a data directory for the new cluster, with the current state of the old one",
        ),
        DEST_CACERT,
        DEST_CERT,
        DEST_INSECURE,
        DEST_KEY,
        flag(&["dry-run"], FlagKind::Bool, "only print what would be copied, and what would not"),
        FORCE,
        ADVERTISED,
        CLUSTER_OF,
        CLUSTER_TOKEN,
        MEMBER_NAME,
        flag(&["once"], FlagKind::Bool, "exit as soon as both clusters are equal"),
        flag(&["reverse"], FlagKind::Bool, "copy from the new cluster to the old one"),
        flag(
            &["save"],
            FlagKind::Text,
            "save a snapshot of the old cluster to this file, for the members of the new one",
        ),
        TARGET_VERSION,
    ])
    .with_description(MIGRATE_DESCRIPTION),
    command(
        "import",
        "Writes keys from a data directory or an archive of ringd to the cluster",
        "[key] [range_end]",
        run!(import::import),
    )
    .with_flags(&[
        flag(
            &["at"],
            FlagKind::Text,
            "state to import: an index of API 2 (4711), rev:N, raft:N, a UTC time (17:48) or an age (2h)",
        )
        .with_default("the newest state"),
        flag(&["data-dir"], FlagKind::Text, "Path to a data directory of ringd, which may be in use, or to an archive"),
        flag(
            &["delete"],
            FlagKind::Bool,
            "also delete keys in the selected range that the imported state does not have",
        ),
        FROM_KEY,
        flag(&["no-leases"], FlagKind::Bool, "import keys without their leases"),
        PREFIX,
    ])
    .with_description(IMPORT_DESCRIPTION),
    command("top", "Shows the load of each member, updated every second", "", run!(maintenance::top))
        .with_flags(top::FLAGS)
        .with_description(crate::top::DESCRIPTION),
    command("version", "Prints the version", "", Blocking(help::print_version)),
    command("options", "Prints the global options", "", Blocking(help::print_options)),
    COMPLETION,
    command("man", "Prints the manual page", "", Blocking(completion::print_manual)),
];

const COMPLETION: CommandSpec = command(
    "completion",
    "Prints a shell script that completes commands and flags",
    "<shell>",
    Blocking(completion::print_script),
)
.with_description(completion::DESCRIPTION);

const BACKUP: CommandSpec =
    command("backup", "Copies a data directory of ringd", "", Blocking(backup::run)).with_flags(backup::FLAGS);

const HASHKV: CommandSpec = command(
    "hashkv",
    "Prints the hash of all keys and their history in a snapshot file",
    "<filename>",
    run!(snapshot::hashkv),
)
.with_flags(&[HASH_REVISION]);

const FORCE: FlagSpec = flag(&["force"], FlagKind::Bool, "no effect; accepted for scripts that call etcdutl migrate");
const TARGET_VERSION: FlagSpec = flag(
    &["target-version"],
    FlagKind::Text,
    "version of etcd (X.Y) for --data-dir. Changes nothing: only checks that no running member uses the directory",
);

const TARGET: &str = "<TARGET_VERSION>";
const DOWNGRADE: &[CommandSpec] = &[
    command("validate", "Checks whether the cluster can be downgraded to a version", TARGET, run!(downgrade::validate)),
    command("enable", "Begins a downgrade of the cluster to a version", TARGET, run!(downgrade::enable)),
    command("cancel", "Cancels the downgrade that is in progress", "", run!(downgrade::cancel)),
];

const LEASE_ID: &str = "<leaseID>";
const LEASE: &[CommandSpec] = &[
    command("grant", "Creates a lease with a TTL in seconds, and prints its ID", "<ttl>", run!(lease::grant)),
    command("revoke", "Ends a lease, and deletes its keys", LEASE_ID, run!(lease::revoke)),
    command("timetolive", "Prints the granted and the remaining TTL of a lease", LEASE_ID, run!(lease::time_to_live))
        .with_flags(&[flag(&["keys"], FlagKind::Bool, "Also print the keys that are attached to the lease")]),
    command("list", "Lists the IDs of all leases", "", run!(lease::list)),
    command("keep-alive", "Renews a lease repeatedly, until interrupted", LEASE_ID, run!(lease::keep_alive))
        .with_flags(&[flag(&["once"], FlagKind::Bool, "Renew the lease once, and exit")]),
];

const MEMBER_ID: &str = "<memberID>";
const MEMBER: &[CommandSpec] = &[
    command("add", "Adds a member into the cluster", "<memberName>", run!(member::add))
        .with_flags(&[flag(&["learner"], FlagKind::Bool, "add the member as a learner, which has no vote"), PEER_URLS]),
    command("remove", "Removes a member from the cluster", MEMBER_ID, run!(member::remove)),
    command("update", "Changes the peer URLs of a member", MEMBER_ID, run!(member::update)).with_flags(&[PEER_URLS]),
    command("list", "Lists all members in the cluster", "", run!(member::list)).with_flags(&[flag(
        &["consistency"],
        FlagKind::Text,
        "l: the current list, which needs a quorum; s: the list of the member that responds",
    )
    .with_default("s")]),
    command("promote", "Makes a learner a voting member", MEMBER_ID, run!(member::promote)),
];

const ENDPOINT: &[CommandSpec] = &[
    command("health", "Checks that each endpoint answers and has a quorum", "", run!(endpoint::health)),
    command("status", "Prints the version, database size and Raft state of each endpoint", "", run!(endpoint::status)),
    command("hashkv", "Prints the hash of all keys and their history for each endpoint", "", run!(endpoint::hash_kv))
        .with_flags(&[HASH_REVISION]),
];

const ALARM: &[CommandSpec] = &[
    command("disarm", "Clears all alarms, and prints them", "", run!(maintenance::alarm_disarm)),
    command("list", "Lists all alarms", "", run!(maintenance::alarm_list)),
];

const RESTORE_FLAGS: &[FlagSpec] = &[
    flag(
        &["bump-revision"],
        FlagKind::Uint,
        "Increase the revision by this number, so that it is higher than any that clients have seen",
    )
    .with_default("0"),
    flag(&["data-dir"], FlagKind::Text, "Data directory to create (default: the value of --name, followed by .etcd)"),
    ADVERTISED,
    CLUSTER_OF,
    CLUSTER_TOKEN,
    flag(&["initial-memory-map-size"], FlagKind::Size, "no effect"),
    flag(
        &["mark-compacted"],
        FlagKind::Bool,
        "Compact the history at the new revision, so that clients read everything again. Required with --bump-revision",
    ),
    MEMBER_NAME,
    flag(&["skip-hash-check"], FlagKind::Bool, "Accept a file without a hash, such as a copy of etcd's member/snap/db"),
    flag(
        &["wal-dir"],
        FlagKind::Text,
        "Separate directory to create for the write-ahead log (default: inside --data-dir)",
    ),
];

const SNAPSHOT: &[CommandSpec] = &[
    command("save", "Saves a snapshot of a running member to a file", "<filename>", run!(snapshot::save))
        .with_description(SNAPSHOT_DESCRIPTION),
    command(
        "restore",
        "Restores a snapshot of ringd or etcd to a data directory of ringd",
        "<filename>",
        run!(snapshot::restore),
    )
    .with_flags(RESTORE_FLAGS)
    .with_description(RESTORE_DESCRIPTION),
    command(
        "status",
        "Prints the hash, revision, key count and size of a snapshot file",
        "<filename>",
        run!(snapshot::status),
    ),
];

const USER_AND_ROLE: &str = "<user name> <role name>";
const USER: &[CommandSpec] = &[
    command("add", "Adds a new user", "<user name or user:password>", run!(users::user_add))
        .with_flags(&[
            INTERACTIVE,
            flag(&["new-user-password"], FlagKind::Text, "Password of the new user, instead of a prompt"),
            flag(
                &["no-password"],
                FlagKind::Bool,
                "Create a user without a password, who authenticates by the common name of a client certificate",
            ),
        ])
        .with_description(USER_ADD_DESCRIPTION),
    command("delete", "Deletes a user", "<user name>", run!(users::user_delete)),
    command("get", "Prints the roles of a user", "<user name>", run!(users::user_get)).with_flags(&[flag(
        &["detail"],
        FlagKind::Bool,
        "Show permissions of roles granted to the user",
    )]),
    command("list", "Lists all users", "", run!(users::user_list)),
    command("passwd", "Changes the password of a user", "<user name>", run!(users::user_passwd))
        .with_flags(&[INTERACTIVE]),
    command("grant-role", "Grants a role to a user", USER_AND_ROLE, run!(users::user_grant_role)),
    command("revoke-role", "Revokes a role from a user", USER_AND_ROLE, run!(users::user_revoke_role)),
];

const ROLE: &[CommandSpec] = &[
    command("add", "Adds a new role", "<role name>", run!(users::role_add)),
    command("delete", "Deletes a role", "<role name>", run!(users::role_delete)),
    command("get", "Prints the permissions of a role", "<role name>", run!(users::role_get)),
    command("list", "Lists all roles", "", run!(users::role_list)),
    command(
        "grant-permission",
        "Grants a role access to a key or a range of keys",
        "<role name> <read|write|readwrite> <key> [endkey]",
        run!(users::role_grant_permission),
    )
    .with_flags(&[FROM_KEY, PREFIX]),
    command(
        "revoke-permission",
        "Revokes a role's access to a key or a range of keys",
        "<role name> <key> [endkey]",
        run!(users::role_revoke_permission),
    )
    .with_flags(&[FROM_KEY, PREFIX]),
];

const AUTH: &[CommandSpec] = &[
    command("enable", "Enables authentication of API 3", "", run!(users::auth_enable))
        .with_description(AUTH_DESCRIPTION),
    command("disable", "Disables authentication of API 3", "", run!(users::auth_disable))
        .with_description(AUTH_DESCRIPTION),
    command("status", "Prints whether authentication is enabled", "", run!(users::auth_status)),
];

/// The commands of etcdutl, with its output. ringctl has them if it is started under the name `etcdutl`.
pub const ETCDUTL: &[CommandSpec] = &[
    BACKUP,
    COMPLETION,
    command(
        "defrag",
        "Changes nothing: only checks that no running member uses a data directory",
        "",
        run!(offline::etcdutl_defrag),
    )
    .with_flags(&[flag(&["data-dir"], FlagKind::Text, "Required. A data directory that no server uses")]),
    HASHKV,
    command(
        "migrate",
        "Changes nothing: a data directory of ringd needs no migration between versions of etcd",
        "",
        run!(offline::migrate),
    )
    .with_flags(&[
        flag(&["data-dir"], FlagKind::Text, "Required. A data directory that no server uses"),
        FORCE,
        TARGET_VERSION,
    ]),
    command("snapshot", "Restores and inspects snapshot files", "", Group(ETCDUTL_SNAPSHOT)),
    command("version", "Prints the version", "", Blocking(help::print_etcdutl_version)),
];

pub const ETCDUTL_GLOBAL_FLAGS: &[FlagSpec] = &[
    flag(&["timeout"], FlagKind::Time, "no effect: if a server uses the file, the command fails immediately"),
    flag(&["write-out", "w"], FlagKind::Text, "set the output format (fields, json, protobuf, simple, table)")
        .with_default("simple"),
];

const ETCDUTL_SNAPSHOT: &[CommandSpec] = &[
    command(
        "restore",
        "Restores a snapshot to a data directory of ringd",
        "<filename>",
        run!(snapshot::etcdutl_restore),
    )
    .with_flags(RESTORE_FLAGS)
    .with_description(RESTORE_DESCRIPTION),
    command(
        "status",
        "Prints the hash, revision, key count and size of a snapshot file",
        "<filename>",
        run!(snapshot::etcdutl_status),
    ),
];

const CHECK: &[CommandSpec] = &[
    command("perf", "Writes keys for 60 seconds, and checks throughput and latency", "", run!(check::perf)).with_flags(
        &[
            AUTO_COMPACT,
            AUTO_DEFRAG,
            LOAD,
            flag(&["prefix"], FlagKind::Text, "prefix of the keys that the check writes")
                .with_default("/etcdctl-check-perf/"),
        ],
    ),
    command(
        "datascale",
        "Writes keys, and prints how much the memory usage of the first endpoint grows",
        "",
        run!(check::data_scale),
    )
    .with_flags(&[
        AUTO_COMPACT,
        AUTO_DEFRAG,
        LOAD,
        flag(&["prefix"], FlagKind::Text, "prefix of the keys that the check writes")
            .with_default("/etcdctl-check-datascale/"),
    ]),
];
