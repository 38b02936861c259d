#!/usr/bin/env bash
# install.sh NAME...
#
# Installs client libraries, Patroni, Kubernetes, Helm, mdBook, actionlint, rclone, etcd 3.5, cross compilers, qemu and guests for the
# tests into tmp/clients of cargo's target directory, in the versions of requirements*.txt and package-lock.json. A library is only
# installed again if its file of versions has changed.
# npm runs no install scripts, because the tests don't need the only native dependency of node-etcd.
set -euo pipefail
cd "$(dirname "$0")"

# The time limit for each library, in case the registry can't be reached.
limit_seconds=300
target=$(cargo metadata --format-version 1 --no-deps | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
into=$target/tmp/clients
mkdir -p "$into"

# FOLDER REQUIREMENTS: creates a virtual environment in FOLDER with the packages that the file REQUIREMENTS lists.
python() {
    command -v python3 || { echo "no python3"; return 1; }
    python3 -c 'import ensurepip, venv' || { echo "python3 has no venv (Debian: python3-venv)"; return 1; }
    python3 -m venv "$1" || return 1
    timeout $limit_seconds "$1/bin/python" -m pip install --quiet --disable-pip-version-check --no-input \
        --retries 1 --timeout 30 --requirement "$2"
}

python_etcd() { python "$1" requirements.txt; }

python_etcd3() { python "$1" requirements-etcd3.txt; }

patroni() { python "$1" requirements-patroni.txt; }

node_etcd() {
    command -v node || { echo "no node"; return 1; }
    command -v npm || { echo "no npm"; return 1; }
    mkdir "$1" || return 1
    cp package.json package-lock.json "$1" || return 1
    (cd "$1" && timeout $limit_seconds npm ci --ignore-scripts --no-audit --no-fund --fetch-retries=1)
}

# FOLDER REQUIREMENTS: installs packages from conda-forge. micromamba stores its downloads in HOME.
conda() {
    command -v micromamba || { echo "no micromamba"; return 1; }
    HOME=$1/home timeout $limit_seconds micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge \
        --file "$2" || return 1
    rm -r "$1/home"
}

rclone() { conda "$1" requirements-rclone.txt; }

book() { conda "$1" requirements-book.txt; }

actionlint() { conda "$1" requirements-actionlint.txt; }

helm() { conda "$1" requirements-helm.txt; }

kubelet() {
    conda "$1" requirements-kubelet.txt || return 1
    find "$1/bin" -type f ! -name kubelet ! -name kubeadm -delete
}

glibc() { conda "$1" requirements-glibc.txt; }

zig() { python "$1" requirements-zig.txt; }

# FOLDER REQUIREMENTS SUITE OPTION...: installs packages of Debian with their dependencies into FOLDER.
debian() {
    timeout $((3 * limit_seconds)) mmdebstrap --include="$(grep -v '^#' "$2" | xargs)" "${@:4}" "$3" "$1"
}

qemu() { debian "$1" requirements-qemu.txt bookworm --variant=extract; }

# Its security updates have ended, and mirrors remove them.
debian-11() { debian "$1" requirements-debian-11.txt bullseye --variant=apt --aptopt='APT::Default-Release "bullseye"'; }

debian-12() { debian "$1" requirements-debian-12.txt bookworm --variant=apt; }

# Only unpacks, because the scripts of the packages can't run on another processor.
debian-arm64() {
    debian "$1" requirements-debian-arm64.txt trixie --variant=extract --architectures=arm64 || return 1
    ln -s usr/{bin,lib,sbin} "$1"
    depmod --basedir "$1" "$(ls "$1/lib/modules")"
}

# Writes a program `rustc` that runs the unpacked compiler.
rust() {
    debian "$1" requirements-rust.txt bookworm --variant=extract --architectures=amd64,arm64 || return 1
    # The unpacked C library doesn't match this machine's loader, so only the others may be on the search path.
    mkdir "$1/libraries" && cp -L "$1"/usr/lib/x86_64-linux-gnu/lib{rustc_driver,LLVM.so,z3,edit,xml2,icu}* "$1/libraries" || return 1
    printf '#!/bin/sh\nLD_LIBRARY_PATH="%s/libraries" exec "%s/usr/bin/rustc" --sysroot "%s/usr" "$@"\n' "$1" "$1" "$1" >"$1/rustc"
    chmod +x "$1/rustc"
}

kubernetes() {
    conda "$1" requirements-kubernetes.txt || return 1
    # The other programs take half a gigabyte.
    find "$1/bin" -type f ! -name kube-apiserver ! -name kube-controller-manager ! -name kube-scheduler ! -name kubeadm \
        ! -name kubectl -delete
}

# Unpacks the packages of a newer suite of Debian, from the mirror of this machine. The system's list of packages stays as it is.
etcd-3.5() {
    local mirror suite apt=$1/apt
    local options=(-q -o "Dir::Etc::SourceList=$apt/list" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::Lists=$apt/lists" -o "Dir::Cache=$apt")
    mkdir -p "$apt/lists/partial" && apt-get update -q || return 1
    suite=$(tail -n 1 requirements-etcd-3.5.txt)
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | head -n 1)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >"$apt/list"
    (cd "$apt" && apt-get "${options[@]}" update && apt-get "${options[@]}" download "etcd-server/$suite" "etcd-client/$suite") || return 1
    find "$apt" -name '*.deb' -exec dpkg-deb --extract {} "$apt" ';' && mv "$apt"/usr/bin/* "$1" && rm -r "$apt"
}

# NAME VERSIONS: installs a library with the function NAME, unless the versions in the file VERSIONS are installed.
client() {
    local dir=$into/$1
    if cmp -s "$2" "$dir/installed"; then
        echo "$1: already installed"
        return
    fi
    rm -rf "$dir"
    if "$1" "$dir" >"$dir.log" 2>&1; then
        cp "$2" "$dir/installed"
        rm "$dir.log"
        echo "$1: installed into $dir"
    else
        rm -rf "$dir"
        cat "$dir.log"
        echo "$1: not installed"
        exit 1
    fi
}

for name in "${@:?name what to install, such as python_etcd}"; do
    case $name in
        python_etcd) client "$name" requirements.txt ;;
        python_etcd3) client "$name" requirements-etcd3.txt ;;
        node_etcd) client "$name" package-lock.json ;;
        patroni | kubernetes | rclone | etcd-3.5 | book | actionlint | helm | kubelet | glibc | zig | rust | qemu | debian-*)
            client "$name" "requirements-$name.txt"
            ;;
        *) echo "there is no $name to install" >&2 && exit 64 ;;
    esac
done
