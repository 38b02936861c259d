//! `defrag --data-dir` and `migrate --target-version`: commands on the files of a stopped member. ringd's files need neither, so
//! the commands only check the directory, for scripts that are written for etcd.

use std::path::Path;

use ringd_storage::dir::datadir::ReadOnlyDirs;

use super::error::{V3Error, V3Exit, V3Result};
use crate::command::AsyncInvocation;
use crate::output;

/// The first version of etcd that `migrate` accepts.
const TARGET_MIN: (u32, u32) = (3, 5);

/// Checks that the directory belongs to ringd and isn't in use.
fn check_directory(data_dir: &str) -> Result<(), String> {
    match ReadOnlyDirs::find(&Path::new(data_dir).join("member/wal")) {
        Ok(directories) if directories.live => {
            Err("a running server uses the directory: stop the server first".to_owned())
        }
        Ok(_) => Ok(()),
        Err(error) => Err(ringd_client::plain(&error)),
    }
}

pub fn defrag(data_dir: &str) -> V3Result {
    check_directory(data_dir).map_err(|why| {
        output::eprintln(&format!("Failed to defragment etcd data[{data_dir}] ({why})"));
        V3Error::printed(V3Exit::Error)
    })
}

/// `defrag` of etcdutl, which only knows directories.
pub async fn etcdutl_defrag(call: &AsyncInvocation) -> V3Result {
    let [data_dir] = required(call, ["data-dir"])?;
    defrag(data_dir)
}

pub async fn migrate(call: &AsyncInvocation) -> V3Result {
    let [data_dir, target] = required(call, ["data-dir", "target-version"])?;
    check_target(target).map_err(V3Error::arguments)?;
    check_directory(data_dir).map_err(|why| V3Error::general(format!("{data_dir}: {why}")))?;
    output::eprintln("Nothing to do: the files of ringd are the same for all versions of etcd");
    Ok(())
}

/// The values of flags that must be given.
fn required<'a, const N: usize>(call: &'a AsyncInvocation, names: [&str; N]) -> Result<[&'a str; N], V3Error> {
    let missing: Vec<String> =
        names.iter().filter(|name| !call.flags.has(name)).map(|name| format!("{name:?}")).collect();
    if missing.is_empty() {
        return Ok(names.map(|name| call.flags.given(name).unwrap_or_default()));
    }
    Err(V3Error::general(format!("required flag(s) {} not set", missing.join(", "))))
}

/// Checks a version of the form `X.Y`, with the errors of etcdutl.
fn check_target(version: &str) -> Result<(), String> {
    let parts = version.split_once('.').filter(|(_, minor)| !minor.contains('.'));
    let (major, minor) =
        parts.ok_or_else(|| format!("wrong target version format, expected \"X.Y\", got {version:?}"))?;
    let (Ok(major), Ok(minor)) = (major.parse(), minor.parse()) else {
        return Err(format!("failed to parse target version: {version:?} is not a version"));
    };
    if (major, minor) < TARGET_MIN {
        return Err(format!("target version {version:?} not supported. Minimal \"3.5\""));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_versions_are_checked() {
        for version in ["3.5", "3.7", "4.0"] {
            assert_eq!(check_target(version), Ok(()));
        }
        for (version, why) in [
            ("3", "wrong target version format"),
            ("3.5.1", "wrong target version format"),
            ("3.x", "failed to parse target version"),
            ("3.4", "target version \"3.4\" not supported"),
        ] {
            assert!(check_target(version).is_err_and(|error| error.starts_with(why)), "{version}");
        }
    }
}
