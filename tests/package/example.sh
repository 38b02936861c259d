#!/usr/bin/env bash
# Runs the README's example, and checks its output. Other tests call this script in the network namespace of their member.
# Usage: example.sh COMMAND_THAT_RUNS_RINGCTL...
set -euo pipefail

fail() {
    echo "the README's example: $*" >&2
    exit 1
}

[ $# -gt 0 ] || fail "usage: example.sh COMMAND_THAT_RUNS_RINGCTL..."
example=$(grep -E '^(curl|ringctl) ' "$(dirname "$0")/../../README.md") || fail "no line calls curl or ringctl"
export ETCDCTL_API=3

# The time limits are for a busy machine.
clients="ringctl() { command ${*@Q} --dial-timeout 60s --command-timeout 120s \"\$@\"; }
curl() { command curl --silent --show-error --noproxy '*' --max-time 120 \"\$@\"; }"
output=$(bash -ec "$clients; $example" </dev/null) || fail "a command ended with $? after this output: $output"

node='"node":{"key":"/message","value":"hello",'
[[ $output == '{"action":"set",'"$node"*'{"action":"get",'"$node"*$'\nOK\nmessage\nhello' ]] || fail "unexpected output: $output"
