# shellcheck shell=bash
# The variables of tests/run and .ci/run, which therefore share one build. Source this file in the root of the repository.

if ! command -v cargo >/dev/null && [ -x "$HOME/.cargo/bin/cargo" ]; then PATH="$HOME/.cargo/bin:$PATH"; fi

# Each run compiles everything once, so incremental builds and debug information would only take time.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=none
# Four tests keep two processors busy. More of them would only delay each other's servers.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-4}

# Each server of the tests writes 20 MiB or more to a temporary directory. Newer versions of Debian keep /tmp in memory.
use_disk_for_tmp() {
    # The path of a socket has at most 107 bytes. The tests add about 24 bytes to TMPDIR.
    local bytes_max=80 dir
    mkdir -p "${CARGO_TARGET_DIR:-target}/tmp"
    dir=$(cd "${CARGO_TARGET_DIR:-target}/tmp" && pwd)
    if [ -z "${TMPDIR:-}" ] && [ ${#dir} -le $bytes_max ]; then export TMPDIR=$dir; fi
}
