//! All commands and flags of the v2 API. Parsing, help, completions and the manual page use these tables.

use super::{auth, backup, history, import, keys, member, migrate, watch};
use crate::command::CommandAction::{Blocking, Group};
use crate::command::{CommandSpec, command};
use crate::decode::{DECODE, SHOW_SECRETS};
use crate::flags::{FlagKind, FlagSpec, flag};
use crate::key_history::{AT, LOG_DESCRIPTION, V2_LOG_FLAGS};
use crate::{completion, erase_history, takeover, top, undo};

const TTL: FlagSpec = flag(&["ttl"], FlagKind::Int, "key time-to-live in seconds").with_default("0");
const SORT: FlagSpec = flag(&["sort"], FlagKind::Bool, "sort the keys of a directory by name");
/// etcd's tutorials call this flag `--consistent`.
const QUORUM: FlagSpec =
    flag(&["quorum", "q", "consistent"], FlagKind::Bool, "confirm with a quorum that the result is up to date");
const AFTER_INDEX: FlagSpec =
    flag(&["after-index"], FlagKind::Uint, "begin with the first change after this index (0: only new changes)")
        .with_default("0");

pub const GLOBAL_FLAGS: &[FlagSpec] = &[
    flag(&["debug"], FlagKind::Bool, "output cURL commands which can be used to reproduce the request"),
    flag(&["no-sync"], FlagKind::Bool, "use the given endpoints, not the client URLs that the members publish"),
    FlagSpec {
        names: &["output", "o"],
        kind: FlagKind::Text,
        help: "output response in the given format (simple, extended or json)",
        placeholder: "simple",
        default: "\"simple\"",
        variable: "",
        allows_any_order: false,
    },
    flag(&["discovery-srv", "D"], FlagKind::Text, "domain name to query for SRV records describing cluster endpoints")
        .with_variable("ETCDCTL_DISCOVERY_SRV"),
    flag(&["insecure-discovery"], FlagKind::Bool, "with --discovery-srv: also use endpoints without TLS"),
    flag(&["peers", "C"], FlagKind::Text, "DEPRECATED - \"--endpoints\" should be used instead")
        .with_variable("ETCDCTL_PEERS"),
    flag(&["endpoint"], FlagKind::Text, "DEPRECATED - \"--endpoints\" should be used instead")
        .with_variable("ETCDCTL_ENDPOINT"),
    flag(&["endpoints"], FlagKind::Text, "comma-separated client URLs of members of the cluster")
        .with_default("\"http://127.0.0.1:2379,http://127.0.0.1:4001\"")
        .with_variable("ETCDCTL_ENDPOINTS"),
    flag(&["cert-file"], FlagKind::Text, "file with the client certificate for HTTPS")
        .with_variable("ETCDCTL_CERT_FILE"),
    flag(&["key-file"], FlagKind::Text, "file with the private key of --cert-file").with_variable("ETCDCTL_KEY_FILE"),
    flag(&["ca-file"], FlagKind::Text, "verify certificates of HTTPS-enabled servers using this CA bundle")
        .with_variable("ETCDCTL_CA_FILE"),
    flag(&["username", "u"], FlagKind::Text, "provide username[:password] and prompt if password is not supplied.")
        .with_variable("ETCDCTL_USERNAME"),
    flag(&["timeout"], FlagKind::Time, "timeout for each connection and each response").with_default("2s"),
    flag(&["total-timeout"], FlagKind::Time, "timeout for each request with all its attempts (except watch)")
        .with_default("5s"),
    flag(&["help", "h"], FlagKind::Bool, "show help"),
    flag(&["version", "v"], FlagKind::Bool, "print the version"),
];

const SET_DESCRIPTION: &str = "\
Set sets the value of a key.

A <value> such as --ttl is interpreted as a flag. To set such a value, insert '--':

$ ringctl set -- <key> <value>";

const EXEC_WATCH_DESCRIPTION: &str = "\
The command gets the environment variables ETCD_WATCH_ACTION, ETCD_WATCH_KEY, ETCD_WATCH_VALUE and
ETCD_WATCH_MODIFIED_INDEX. A value of 128 KiB or more, or with a NUL byte, is on standard input
instead.";

const IMPORT_DESCRIPTION: &str = "\
--snap is one of these files:

- the store of etcd as JSON: the answer of /v2/migration/snapshot (etcd 0.4), or the JSON that was
  extracted from a snapshot of a later version
- the answer to a recursive read (curl http://HOST:2379/v2/keys/?recursive=true)
- a snapshot of ringd (<data-dir>/member/snap/*.snap)

--data-dir is a directory of ringd, in its newest or an earlier state (--at), or of etcd since 2.0.

With [key], only that key and the keys below it are imported. Existing keys are overwritten. Keys
that the imported state does not have stay, unless --delete removes them. A TTL below 300 seconds is
set to 300 seconds. Hidden nodes and empty directories are skipped without --hidden and --dirs;
\"--hidden /\" includes all hidden nodes. For keys of API 3: ETCDCTL_API=3 ringctl import.";

const MIGRATE_DESCRIPTION: &str = "\
--endpoints is the old cluster, of etcd or ringd. The command copies its keys to the new cluster,
and continues to copy changes until it is interrupted. --dry-run lists what cannot be copied.

$ ringctl --endpoints <old> migrate <new>              # while clients use the old cluster
$ ringctl --endpoints <old> migrate <new> --once       # after clients stopped writing: exits when both are equal
$ ringctl --endpoints <old> migrate <new> --reverse    # after clients switched to the new cluster, as a way back

The command fails if the target cluster has keys that the source has not had since the command
started. --prune deletes them.";

const TOP_DESCRIPTION: &str = "\
The display has the role, requests, sync times, watchers, memory and more of each member, the key
prefixes with the most requests, and problems, for both APIs. Press q or Ctrl-C to exit, up and down
to select a member. Global options such as --endpoints can also follow the command.
With --no-sync, members are queried at the given endpoints first, then at the URLs that they publish.";

const AUTH_DESCRIPTION: &str = "\
The command only affects one API, because each has its own users and its own setting. Without
ETCDCTL_API, this is API 3 if only that API has keys or users, or if API 2 is off.";

const USER_ADD_DESCRIPTION: &str = "\
The user exists only in one API. Without ETCDCTL_API, this is API 3 if only that API has keys or
users, or if API 2 is off.";

pub const COMMANDS: &[CommandSpec] = &[
    command("backup", "copy a data directory of ringd", "", Blocking(backup::run)).with_flags(backup::FLAGS),
    command("cluster-health", "check the health of the etcd cluster", "", Blocking(member::health))
        .with_flags(&[flag(&["forever", "f"], FlagKind::Bool, "check the health every 10 seconds until Ctrl-C")]),
    command("mk", "create a key with a value; fails if the key exists", "<key> <value>", Blocking(keys::mk))
        .with_flags(&[
            flag(&["in-order"], FlagKind::Bool, "create a key with a generated, ascending name in the directory <key>"),
            TTL,
        ]),
    command("mkdir", "make a new directory", "<key>", Blocking(keys::mkdir)).with_flags(&[TTL]),
    command("rm", "remove a key or a directory", "<key>", Blocking(keys::rm)).with_flags(&[
        flag(&["dir"], FlagKind::Bool, "removes the key if it is an empty directory or a key-value pair"),
        flag(&["recursive", "r"], FlagKind::Bool, "removes the key, and if it is a directory, all keys below it"),
        flag(&["with-value"], FlagKind::Text, "remove the key only if it has this value"),
        flag(&["with-index"], FlagKind::Uint, "remove the key only if its last change has this index")
            .with_default("0: any index"),
    ]),
    command("rmdir", "removes the key if it is an empty directory or a key-value pair", "<key>", Blocking(keys::rmdir)),
    command("get", "retrieve the value of a key", "<key>", Blocking(keys::get)).with_flags(&[
        SORT,
        QUORUM,
        DECODE,
        SHOW_SECRETS,
    ]),
    command("ls", "list the keys in a directory", "[key]", Blocking(keys::ls)).with_flags(&[
        SORT,
        flag(&["recursive", "r"], FlagKind::Bool, "also list the contents of all subdirectories"),
        flag(&["p"], FlagKind::Bool, "append slash (/) to directories"),
        QUORUM,
    ]),
    command("set", "set the value of a key", "<key> <value>", Blocking(keys::set))
        .with_flags(&[
            TTL,
            flag(&["swap-with-value"], FlagKind::Text, "set the key only if it has this value"),
            flag(&["swap-with-index"], FlagKind::Uint, "set the key only if its last change has this index")
                .with_default("0: any index"),
        ])
        .with_description(SET_DESCRIPTION),
    command(
        "setdir",
        "create a directory, or replace a key-value pair by one; fails if the directory exists",
        "<key>",
        Blocking(keys::setdir),
    )
    .with_flags(&[TTL]),
    command("update", "update an existing key with a given value", "<key> <value>", Blocking(keys::update))
        .with_flags(&[TTL]),
    command("updatedir", "update the TTL of an existing directory", "<key>", Blocking(keys::updatedir))
        .with_flags(&[TTL]),
    command("watch", "watch a key for changes", "<key>", Blocking(watch::watch)).with_flags(&[
        flag(&["forever", "f"], FlagKind::Bool, "continue after the first change, until Ctrl-C"),
        AFTER_INDEX,
        flag(&["recursive", "r"], FlagKind::Bool, "also watch all keys below <key>"),
    ]),
    command(
        "exec-watch",
        "watch a key for changes and exec an executable",
        "<key> <command> [args...]",
        Blocking(watch::exec_watch),
    )
    .with_flags(&[AFTER_INDEX, flag(&["recursive", "r"], FlagKind::Bool, "also watch all keys below <key>")])
    .with_description(EXEC_WATCH_DESCRIPTION),
    command("log", "show the changes of a key, and who made them", "<key>", Blocking(history::log))
        .with_flags(V2_LOG_FLAGS)
        .with_description(LOG_DESCRIPTION),
    command("show", "print the value of a key at an earlier moment", "<key>", Blocking(history::show)).with_flags(&[
        AT,
        DECODE,
        SHOW_SECRETS,
    ]),
    command("restore", "set a key to its value at an earlier moment", "<key>", Blocking(history::restore))
        .with_flags(undo::V2_FLAGS)
        .with_description(undo::DESCRIPTION),
    command(
        "erase-history",
        "erase the history of all keys before a moment, on all members",
        "",
        Blocking(history::erase),
    )
    .with_flags(erase_history::FLAGS)
    .with_description(erase_history::DESCRIPTION),
    command("takeover", "end the trial, and close the way back to etcd", "[check...]", Blocking(history::take_over))
        .with_flags(takeover::FLAGS)
        .with_description(takeover::DESCRIPTION),
    command("top", "show the load of each member, updated every second", "", Blocking(member::top))
        .with_flags(top::FLAGS)
        .with_globals()
        .with_description(TOP_DESCRIPTION),
    command("endpoint", "check the health of endpoints, like the command of API 3", "", Group(ENDPOINT)),
    command("member", "list, add, update and remove members", "", Group(MEMBER)),
    command("user", "manage the users of API 2, and their roles", "", Group(USER)),
    command("role", "manage the roles of API 2, and their permissions", "", Group(ROLE)),
    command("auth", "enable or disable authentication", "", Group(AUTH)),
    command("import", "import keys from a snapshot or data directory", "[key]", Blocking(import::run))
        .with_flags(&[
            flag(&["snap"], FlagKind::Text, "Path to the snapshot file"),
            flag(&["data-dir"], FlagKind::Text, "Path to a data directory of ringd or etcd, instead of --snap"),
            flag(
                &["at"],
                FlagKind::Text,
                "state of --data-dir to import: an index (4711), rev:N, raft:N, a UTC time (17:48) or an age (2h)",
            )
            .with_default("the newest state"),
            flag(&["delete"], FlagKind::Bool, "Also delete keys of the cluster that the imported state does not have"),
            flag(
                &["hidden"],
                FlagKind::List,
                "Also import hidden nodes (names that begin with _) at this path and below; may be repeated",
            ),
            flag(&["dirs"], FlagKind::Bool, "Also create empty directories, and set the TTLs of directories"),
            flag(&["c"], FlagKind::Int, "Number of concurrent clients to import the data").with_default("10"),
        ])
        .with_description(IMPORT_DESCRIPTION),
    command("migrate", "copy all keys to a new cluster, and keep both equal", "<new endpoint>", Blocking(migrate::run))
        .with_flags(&[
            flag(&["once"], FlagKind::Bool, "exit as soon as both clusters are equal"),
            flag(&["reverse"], FlagKind::Bool, "copy from the new cluster to the old one"),
            flag(&["prune"], FlagKind::Bool, "delete keys that only the target cluster has"),
            flag(
                &["hidden"],
                FlagKind::List,
                "also copy the hidden node (name that begins with _) at this path; may be repeated",
            ),
            flag(&["dry-run"], FlagKind::Bool, "only print what would be copied, and what would not"),
        ])
        .with_description(MIGRATE_DESCRIPTION),
    command(
        "completion",
        "print a shell script that completes commands and flags",
        "<shell>",
        Blocking(completion::print_script),
    )
    .with_description(completion::DESCRIPTION),
    command("man", "print the manual page", "", Blocking(completion::print_manual)),
];

const ENDPOINT: &[CommandSpec] =
    &[command("health", "check the health of each given endpoint", "", Blocking(member::endpoint_health)).with_flags(
        &[flag(
            &["endpoints"],
            FlagKind::Text,
            "a comma-delimited list of endpoints to check, instead of the global --endpoints",
        )],
    )];

const MEMBER: &[CommandSpec] = &[
    command("list", "enumerate existing cluster members", "", Blocking(member::list)),
    command("add", "add a new member to the etcd cluster", "<name> <peerURL>", Blocking(member::add)),
    command("remove", "remove an existing member from the etcd cluster", "<memberID>", Blocking(member::remove)),
    command("update", "change the peer URLs of a member", "<memberID> <peerURLs>", Blocking(member::update)),
];

const ROLES: FlagSpec = flag(&["roles"], FlagKind::List, "A role to grant or revoke; may be repeated");

const USER: &[CommandSpec] = &[
    command("add", "add a new user for the etcd cluster", "<user>", Blocking(auth::user_add))
        .with_description(USER_ADD_DESCRIPTION),
    command("get", "print the roles of a user", "<user>", Blocking(auth::user_get)),
    command("list", "list all current users", "", Blocking(auth::user_list)),
    command("remove", "remove a user for the etcd cluster", "<user>", Blocking(auth::user_remove)),
    command("grant", "grant roles to an etcd user", "<user>", Blocking(auth::user_grant)).with_flags(&[ROLES]),
    command("revoke", "revoke roles for an etcd user", "<user>", Blocking(auth::user_revoke)).with_flags(&[ROLES]),
    command("passwd", "change password for a user", "<user>", Blocking(auth::user_passwd)),
];

const PERMISSIONS: &[FlagSpec] = &[
    flag(&["path"], FlagKind::Text, "Path to which the access is granted or revoked"),
    flag(&["read"], FlagKind::Bool, "Grant or revoke read access"),
    flag(&["write"], FlagKind::Bool, "Grant or revoke write access"),
    flag(&["readwrite", "rw"], FlagKind::Bool, "Grant or revoke read and write access"),
];

const ROLE: &[CommandSpec] = &[
    command("add", "add a new role for the etcd cluster", "<role>", Blocking(auth::role_add)),
    command("get", "print the permissions of a role", "<role>", Blocking(auth::role_get)),
    command("list", "list all roles", "", Blocking(auth::role_list)),
    command("remove", "remove a role from the etcd cluster", "<role>", Blocking(auth::role_remove)),
    command("grant", "permit a role to read or write the keys at a path", "<role>", Blocking(auth::role_grant))
        .with_flags(PERMISSIONS),
    command("revoke", "revoke a role's permission for the keys at a path", "<role>", Blocking(auth::role_revoke))
        .with_flags(PERMISSIONS),
];

const AUTH: &[CommandSpec] = &[
    command("enable", "enable authentication", "", Blocking(auth::enable)).with_description(AUTH_DESCRIPTION),
    command("disable", "disable authentication", "", Blocking(auth::disable)).with_description(AUTH_DESCRIPTION),
];
