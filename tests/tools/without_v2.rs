//! Runs ringctl with a server that may have no v2 API.

use std::process::Command;

use ringd_testkit::{Instance, without_settings};

use super::common::{RINGCTL, text};

pub const V2: &[(&str, &str)] = &[("ETCDCTL_API", "2")];
pub const V3: &[(&str, &str)] = &[("ETCDCTL_API", "3")];
pub const ROOT: &[(&str, &str)] = &[("ETCDCTL_USER", "root:pw")];
/// The usual commands that enable authentication.
pub const RECIPE: [&str; 4] = ["user add root:pw", "role add root", "user grant-role root root", "auth enable"];
/// Time limits for a busy machine. Only commands of the v3 API use them.
pub const LIMITS: [(&str, &str); 2] = [("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")];

pub fn run_at(instance: &Instance, line: &str, env: &[(&str, &str)]) -> (Option<i32>, String, String) {
    let mut command = without_settings(Command::new(&*RINGCTL));
    command.env_remove("ETCDCTL_API").env("ETCDCTL_ENDPOINTS", instance.client_url()).envs(LIMITS);
    // The time limits of the v2 API are options, which commands that only the v3 API has would reject.
    let is_for_v3 = |word: &str| ["put", "del", "delete", "grant-role", "version", "--user", "-w"].contains(&word);
    let has_option = line.split(' ').skip(1).any(|word| word.starts_with('-')) || line.starts_with("--limit");
    if env != V3 && !line.split(' ').any(is_for_v3) && !has_option {
        command.args(["--timeout=60s", "--total-timeout=120s"]);
    }
    let output = command.envs(env.iter().copied()).args(line.split(' ')).output().expect("ringctl runs");
    (output.status.code(), text(&output.stdout), text(&output.stderr))
}

/// Runs a command that must succeed. Returns standard output followed by standard error.
pub fn succeed(instance: &Instance, line: &str, env: &[(&str, &str)]) -> String {
    let (code, output, errors) = run_at(instance, line, env);
    assert_eq!(code, Some(0), "{line} {env:?}: {output}{errors}");
    output + &errors
}

/// Checks the commands that ringd and etcd support without the v2 API.
pub fn check_without_v2(server: &Instance) {
    succeed(server, "put k v", &[]);
    let skipping = format!("--endpoints http://127.0.0.1:1,{} get k", server.client_url());
    for line in ["get k", "--no-sync get k", &skipping] {
        assert_eq!(succeed(server, line, &[]), "k\nv\n", "{line}");
    }
    assert_eq!(succeed(server, "get none", &[]), "");
    for (line, expected) in [
        ("member list", ", started, "),
        ("--no-sync member list", ", started, "),
        ("cluster-health", "cluster is healthy"),
        ("endpoint health", "is healthy"),
        ("top --once", "1 of 1 members reached"),
        ("migrate http://127.0.0.1:1 --dry-run", "What would be copied: 1 keys"),
    ] {
        assert!(succeed(server, line, &[]).contains(expected), "{line}");
    }
    let id = succeed(server, "member list", &[]).split(',').next().expect("an ID").to_owned();
    assert!(succeed(server, &format!("member update {id} {}", server.peer_url), &[]).contains("updated in cluster"));
    for (line, env) in [("set k v", &[][..]), ("ls", &[]), ("role remove r", &[]), ("get k", V2), ("member list", V2)] {
        let (code, _, errors) = run_at(server, line, env);
        assert!(code != Some(0) && errors.contains("The v2 API is off"), "{line}: {errors}");
    }

    let printed = RECIPE.map(|line| succeed(server, line, &[]));
    assert_eq!(printed[3], "Authentication Enabled\n");
    assert!(succeed(server, "-u root:pw cluster-health", &[]).contains("cluster is healthy"));
    assert!(succeed(server, "top --once", ROOT).contains("1 of 1 members reached"));
}
