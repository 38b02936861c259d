#!/usr/bin/env bash
# Checks a built manual: all links and anchors lead to its own files, and no directive for the tests is left.
# Needs `.ci/install book`. Usage: book.sh DIRECTORY
set -euo pipefail

fail() {
    echo "book test: $*" >&2
    exit 1
}

[ $# -eq 1 ] || fail "usage: book.sh DIRECTORY"
lychee=${CARGO_TARGET_DIR:-$(dirname "$0")/../../target}/tmp/clients/book/bin/lychee

# In a copy, a link to a file beside the book is dead.
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
book=$scratch/book
cp -r "$1" "$book"

for page in index image chart linked/CHANGELOG; do
    [ -s "$book/$page.html" ] || fail "there is no $page.html"
done
! grep -rlE '(<|&lt;)!-- (not run|run before|run on):' "$book" || fail "these files have directives for the tests"
"$lychee" --offline --include-fragments --no-progress --root-dir "$book" "$book/**/*.html"
