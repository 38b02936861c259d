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

const AUTH_DESCRIPTION: &str = "\
The command only affects one API, because each has its own users and its own setting. Without
ETCDCTL_API, this is API 3 if only that API has keys or users, or if API 2 is off.";

const USER_ADD_DESCRIPTION: &str = "\
The user exists only in one API. Without ETCDCTL_API, this is API 3 if only that API has keys or
users, or if API 2 is off.";

pub const COMMANDS: &[CommandSpec] = &[
    command("backup", "Copies a data directory of ringd", "", Blocking(backup::run)).with_flags(backup::FLAGS),
    command("cluster-health", "Checks the health of all members", "", Blocking(member::health)).with_flags(&[flag(
        &["forever", "f"],
        FlagKind::Bool,
        "check the health every 10 seconds until Ctrl-C",
    )]),
    command("mk", "Creates a key with a value; fails if the key exists", "<key> <value>", Blocking(keys::mk))
        .with_flags(&[
            flag(&["in-order"], FlagKind::Bool, "create a key with a generated, ascending name in the directory <key>"),
            TTL,
        ]),
    command("mkdir", "Creates a directory; fails if it exists", "<key>", Blocking(keys::mkdir)).with_flags(&[TTL]),
    command("rm", "Removes a key or a directory", "<key>", Blocking(keys::rm)).with_flags(&[
        flag(&["dir"], FlagKind::Bool, "removes the key if it is an empty directory or a key-value pair"),
        flag(&["recursive", "r"], FlagKind::Bool, "removes the key, and if it is a directory, all keys below it"),
        flag(&["with-value"], FlagKind::Text, "remove the key only if it has this value"),
        flag(&["with-index"], FlagKind::Uint, "remove the key only if its last change has this index")
            .with_default("0: any index"),
    ]),
    command("rmdir", "Removes an empty directory or a key", "<key>", Blocking(keys::rmdir)),
    command("get", "Prints the value of a key", "<key>", Blocking(keys::get)).with_flags(&[
        SORT,
        QUORUM,
        DECODE,
        SHOW_SECRETS,
    ]),
    command("ls", "Lists the keys in a directory", "[key]", Blocking(keys::ls)).with_flags(&[
        SORT,
        flag(&["recursive", "r"], FlagKind::Bool, "also list the contents of all subdirectories"),
        flag(&["p"], FlagKind::Bool, "append slash (/) to directories"),
        QUORUM,
    ]),
    command("set", "Sets the value of a key", "<key> <value>", Blocking(keys::set))
        .with_flags(&[
            TTL,
            flag(&["swap-with-value"], FlagKind::Text, "set the key only if it has this value"),
            flag(&["swap-with-index"], FlagKind::Uint, "set the key only if its last change has this index")
                .with_default("0: any index"),
        ])
        .with_description(SET_DESCRIPTION),
    command(
        "setdir",
        "Creates a directory, or replaces a key by one; fails if the directory exists",
        "<key>",
        Blocking(keys::setdir),
    )
    .with_flags(&[TTL]),
    command("update", "Sets the value of an existing key", "<key> <value>", Blocking(keys::update)).with_flags(&[TTL]),
    command("updatedir", "Sets the TTL of an existing directory", "<key>", Blocking(keys::updatedir))
        .with_flags(&[TTL]),
    command("watch", "Prints changes of a key as they happen", "<key>", Blocking(watch::watch)).with_flags(&[
        flag(&["forever", "f"], FlagKind::Bool, "continue after the first change, until Ctrl-C"),
        AFTER_INDEX,
        flag(&["recursive", "r"], FlagKind::Bool, "also watch all keys below <key>"),
    ]),
    command(
        "exec-watch",
        "Runs a command for each change of a key",
        "<key> <command> [args...]",
        Blocking(watch::exec_watch),
    )
    .with_flags(&[AFTER_INDEX, flag(&["recursive", "r"], FlagKind::Bool, "also watch all keys below <key>")])
    .with_description(EXEC_WATCH_DESCRIPTION),
    command("log", "Shows the changes of a key, and who made them", "<key>", Blocking(history::log))
        .with_flags(V2_LOG_FLAGS)
        .with_description(LOG_DESCRIPTION),
    command("show", "Prints the value of a key at an earlier moment", "<key>", Blocking(history::show)).with_flags(&[
        AT,
        DECODE,
        SHOW_SECRETS,
    ]),
    command("restore", "Undoes deletions, or sets keys to an earlier state", "<key>", Blocking(history::restore))
        .with_flags(undo::V2_FLAGS)
        .with_description(undo::DESCRIPTION),
    command(
        "erase-history",
        "Erases the history of all keys up to a moment, on all members",
        "",
        Blocking(history::erase),
    )
    .with_flags(erase_history::FLAGS)
    .with_description(erase_history::DESCRIPTION),
    command("takeover", "Ends the trial, and closes the way back to etcd", "[check...]", Blocking(history::take_over))
        .with_flags(takeover::FLAGS)
        .with_description(takeover::DESCRIPTION),
    command("top", "Shows the load of each member, updated every second", "", Blocking(member::top))
        .with_flags(top::FLAGS)
        .with_globals()
        .with_description(crate::top::DESCRIPTION),
    command("endpoint", "Prints the health of each endpoint, and in API 3 its status or hash", "", Group(ENDPOINT)),
    command("member", "Lists, adds, updates and removes members, and in API 3 promotes learners", "", Group(MEMBER)),
    command("user", "Manages users and their roles, separately for each API", "", Group(USER)),
    command("role", "Manages roles and their permissions, separately for each API", "", Group(ROLE)),
    command("auth", "Enables or disables authentication, separately for each API", "", Group(AUTH)),
    command("import", "Writes keys from a snapshot or a data directory to the cluster", "[key]", Blocking(import::run))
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
    command(
        "migrate",
        "Copies all keys to a new cluster, and keeps both equal",
        "<new endpoint>",
        Blocking(migrate::run),
    )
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
        "Prints a shell script that completes commands and flags",
        "<shell>",
        Blocking(completion::print_script),
    )
    .with_description(completion::DESCRIPTION),
    command("man", "Prints the manual page", "", Blocking(completion::print_manual)),
];

const ENDPOINT: &[CommandSpec] =
    &[command("health", "Checks the health of each given endpoint", "", Blocking(member::endpoint_health)).with_flags(
        &[flag(
            &["endpoints"],
            FlagKind::Text,
            "a comma-delimited list of endpoints to check, instead of the global --endpoints",
        )],
    )];

const MEMBER: &[CommandSpec] = &[
    command("list", "Lists all members of the cluster", "", Blocking(member::list)),
    command("add", "Adds a member to the cluster", "<name> <peerURL>", Blocking(member::add)),
    command("remove", "Removes a member from the cluster", "<memberID>", Blocking(member::remove)),
    command("update", "Changes the peer URLs of a member", "<memberID> <peerURLs>", Blocking(member::update)),
];

const ROLES: FlagSpec = flag(&["roles"], FlagKind::List, "A role to grant or revoke; may be repeated");

const USER: &[CommandSpec] = &[
    command("add", "Adds a new user", "<user>", Blocking(auth::user_add)).with_description(USER_ADD_DESCRIPTION),
    command("get", "Prints the roles of a user", "<user>", Blocking(auth::user_get)),
    command("list", "Lists all users", "", Blocking(auth::user_list)),
    command("remove", "Removes a user", "<user>", Blocking(auth::user_remove)),
    command("grant", "Grants roles to a user", "<user>", Blocking(auth::user_grant)).with_flags(&[ROLES]),
    command("revoke", "Revokes roles from a user", "<user>", Blocking(auth::user_revoke)).with_flags(&[ROLES]),
    command("passwd", "Changes the password of a user", "<user>", Blocking(auth::user_passwd)),
];

const PERMISSIONS: &[FlagSpec] = &[
    flag(&["path"], FlagKind::Text, "Path to which the access is granted or revoked"),
    flag(&["read"], FlagKind::Bool, "Grant or revoke read access"),
    flag(&["write"], FlagKind::Bool, "Grant or revoke write access"),
    flag(&["readwrite", "rw"], FlagKind::Bool, "Grant or revoke read and write access"),
];

const ROLE: &[CommandSpec] = &[
    command("add", "Adds a new role", "<role>", Blocking(auth::role_add)),
    command("get", "Prints the permissions of a role", "<role>", Blocking(auth::role_get)),
    command("list", "Lists all roles", "", Blocking(auth::role_list)),
    command("remove", "Removes a role", "<role>", Blocking(auth::role_remove)),
    command("grant", "Permits a role to read or write the keys at a path", "<role>", Blocking(auth::role_grant))
        .with_flags(PERMISSIONS),
    command("revoke", "Revokes a role's permission for the keys at a path", "<role>", Blocking(auth::role_revoke))
        .with_flags(PERMISSIONS),
];

const AUTH: &[CommandSpec] = &[
    command("enable", "Enables authentication", "", Blocking(auth::enable)).with_description(AUTH_DESCRIPTION),
    command("disable", "Disables authentication", "", Blocking(auth::disable)).with_description(AUTH_DESCRIPTION),
];
