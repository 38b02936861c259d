# shellcheck shell=bash
# What .ci/run and .ci/soak share. Source this file in the root of the repository.

if ! command -v cargo >/dev/null && [ -x "$HOME/.cargo/bin/cargo" ]; then PATH="$HOME/.cargo/bin:$PATH"; fi
export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
if [ -n "${CI_FUZZ_ITERATIONS:-}" ]; then export FUZZ_ITERATIONS=$CI_FUZZ_ITERATIONS; fi

# Runs a command and prints how long it takes.
step() {
    local start=$SECONDS
    printf '\n==> %s\n' "$*"
    "$@"
    printf '<== %s: %d s\n' "$*" $((SECONDS - start))
}

# The testkit ends a hung test that has a server. This limit ends the others, whose names Cargo has printed by then.
with_time_limit=(timeout --foreground --verbose 40m)

cargo_test() {
    "${with_time_limit[@]}" cargo test --locked "$@"
}

# two_at_a_time PROGRAM [FILTER]...: runs tests with faults. More of them at once would cause elections that no test expects.
two_at_a_time() {
    cargo_test --test "$1" -- --test-threads=2 "${@:2}"
}
