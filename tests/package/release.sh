#!/usr/bin/env bash
# Checks the checksums of a release, installs each of its files for x86-64, and runs the README's example with each.
# Usage: release.sh TARGET/packages/release
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

fail() {
    echo "release test: $*" >&2
    exit 1
}

# only PATTERN: prints the name of the one file of the release that matches.
only() {
    local found
    mapfile -t found < <(cd "$release" && compgen -G "$1")
    [ ${#found[@]} -eq 1 ] || fail "$release has ${#found[@]} files $1 instead of one: run tools/packaging/release.sh"
    echo "${found[0]}"
}

[[ $# -eq 1 && -d $1 ]] || fail "usage: release.sh DIRECTORY_WITH_THE_RELEASE"
release=$(cd "$1" && pwd)
sums=$(only SHA256SUMS)
archive=$(only 'ringd-*-linux-x86_64.tar*')
image=$(only 'ringd-image-*-x86_64.tar')
chart=$(only 'ringd-*.tgz')
files=("$archive" "$image" "$chart")
for pattern in 'ringd_*_'{amd64,arm64}.deb 'ringd-*.'{x86_64,aarch64}.rpm 'ringd-*-linux-aarch64.tar*' 'ringd-image-*'{-aarch64,.oci}.tar; do
    file=$(only "$pattern")
    files+=("$file")
done

diff <(printf '%s\n' "${files[@]}" | sort) <(awk '{ print $2 }' "$release/$sums" | sort) ||
    fail "$sums doesn't list exactly the ten files: run tools/packaging/release.sh"
(cd "$release" && sha256sum --check --strict --quiet "$sums") || fail "a file has changed: run tools/packaging/release.sh"
echo "ok the checksums"

# kubernetes.py starts the pods from the image's file, and wouldn't notice another name.
name=$(tar --extract --to-stdout --file "$release/$chart" ringd/values.yaml | sed -n 's/^image: //p')
manifest=$(tar --extract --to-stdout --file "$release/$image" manifest.json)
[[ $manifest == *[/\"]"$name"\"* ]] || fail "the chart needs the image $name, but $image has another name: $manifest"

"$here/archive.sh" "$release/$archive"
"$here/glibc.sh" "$release"
"$here/run.sh" "$release"
"$here/container.py" "$release/$image"
"$here/kubernetes.sh" "$release/$image" "$release/$chart"
