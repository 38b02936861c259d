#!/usr/bin/env bash
# Builds the programs, and packs them as .deb and .rpm files in TARGET/packages (TARGET: Cargo's target directory).
# `build.sh image` only builds the program for container images, and `build.sh programs` only builds all five programs.
# Needs dpkg-deb and rpmbuild (Debian: the packages dpkg and rpm). If one is missing, its package is left out.
# The manual needs mdBook 0.5 and Python 3.
# PACKAGE_PROFILE is the Cargo profile [default: dist]. dist takes minutes; release reuses what `cargo build --release`
# has built, and dev the libraries that `cargo test` has built.
# PACKAGE_ARCH (x86_64 or aarch64) builds for this processor and glibc 2.28 with cargo-zigbuild, as release.sh does. Without it,
# the programs need the glibc of this machine.
# PACKAGE_DIR replaces TARGET/packages. With PACKAGE_COMPILE=no, the programs of an earlier `build.sh programs` are packed.
# PACKAGE_CARGO_OPTION is one more option for Cargo's build.
set -euo pipefail
umask 022
cd "$(dirname "$0")/../.."

target=$(mkdir -p "${CARGO_TARGET_DIR:-target}" && cd "${CARGO_TARGET_DIR:-target}" && pwd)
profile=${PACKAGE_PROFILE:-dist}
arch=${PACKAGE_ARCH:-$(uname -m)}
built=$target/${PACKAGE_ARCH:+$arch-unknown-linux-gnu/}${profile/#dev/debug}
# These programs can run here, to print their manual pages.
native=$target/${PACKAGE_ARCH:+$(uname -m)-unknown-linux-gnu/}${profile/#dev/debug}
packages=${PACKAGE_DIR:-$target/packages}
# The packed files, with their paths below /.
files=$target/package

build=(cargo build)
if [ -n "${PACKAGE_ARCH:-}" ]; then
    build=(cargo zigbuild --target "$(uname -m)-unknown-linux-gnu.2.28" --target "$arch-unknown-linux-gnu.2.28")
    # When Cargo asks it to leave out debug information, zig also removes the function names. dist inherits this setting.
    export CARGO_PROFILE_RELEASE_STRIP=none
fi
build+=(--profile "$profile" --workspace --locked ${PACKAGE_CARGO_OPTION:+"$PACKAGE_CARGO_OPTION"})
# Leaves out AES code for AVX-512, which is a tenth of each program's size and doesn't speed up messages of a few kB.
if [ "$profile" = dist ]; then export AWS_LC_SYS_CFLAGS=-DMY_ASSEMBLER_IS_TOO_OLD_FOR_512AVX; fi
# The workspace has no examples, but `--examples` enables the features of dev-dependencies, so that Cargo reuses the libraries
# of the tests.
if [ "$profile${PACKAGE_ARCH:-}" = dev ]; then build+=(--examples); fi
if [ "${PACKAGE_COMPILE:-}" = no ]; then build=(true); fi
if [ "${1:-}" = image ]; then
    # --workspace, so that Cargo reuses the libraries of the other programs.
    exec "${build[@]}" --bin ringd-in-one
fi
build+=(--bin ringd --bin ringctl --bin ringwal --bin ringbench)
if [ "${1:-}" = programs ]; then exec "${build[@]}" --bin ringd-in-one; fi
if ! command -v mdbook >/dev/null; then
    echo "build.sh: there is no mdbook, which builds the manual: cargo install --locked mdbook@0.5.2" >&2
    exit 1
fi
mdbook build tools/manual --dest-dir "$target/manual"
"${build[@]}"

# `put DIRECTORY FILE...` copies the files to DIRECTORY in the package, with the permissions in $mode [default: 644].
put() { install -D -m "${mode:-644}" -t "$files/$1" "${@:2}"; }

# The names of the manual's files, of the other pages for users, and of all files to which the manual and the README
# link.
documents() {
    find README.md CHANGELOG.md LICENSE ARCHITECTURE.md CONTRIBUTING.md SECURITY.md benches/{RESULTS.md,*.svg} storage/FORMAT.md \
        tools/manual/src tools/packaging/container/{README.md,compose.yaml} tools/packaging/{kubernetes,monitoring} \
        tests/{README.md,conformance/README.md,sim/README.md,operation/etcd_metrics.txt,recipes} -type f
}

# Keeps function names for profiles and backtraces, except in unoptimized programs, where they are a third of the bytes to pack.
if [ "$profile" = dev ]; then strip=--strip-all; else strip=--strip-debug; fi

rm -rf "$files"
mkdir -p "$packages" "$files"/usr/{bin,share/man/man1} \
    "$files"/usr/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
for program in ringd ringctl ringwal ringbench; do
    "${PACKAGE_ARCH:+$arch-linux-gnu-}strip" $strip -o "$files/usr/bin/$program" "$built/$program"
    man=(man)
    if [ $program = ringd ]; then man=(--man); fi
    "$native/$program" "${man[@]}" | gzip -9n >"$files/usr/share/man/man1/$program.1.gz"
done
for program in ringd ringctl; do
    completion=(completion)
    if [ $program = ringd ]; then completion=(--completion); fi
    "$native/$program" "${completion[@]}" bash >"$files/usr/share/bash-completion/completions/$program"
    "$native/$program" "${completion[@]}" zsh >"$files/usr/share/zsh/vendor-completions/_$program"
    "$native/$program" "${completion[@]}" fish >"$files/usr/share/fish/vendor_completions.d/$program.fish"
done
# The settings can include a password.
mode=600 put etc/ringd tools/packaging/ringd.conf
put usr/lib/systemd/system tools/packaging/ringd.service
install -D -m 644 tools/packaging/ringd.sysusers "$files/usr/lib/sysusers.d/ringd.conf"
install -D -m 644 tools/packaging/ringd.tmpfiles "$files/usr/lib/tmpfiles.d/ringd.conf"
mode=755 put usr/lib/ringd tools/packaging/list-services
put usr/share/ringd/monitoring tools/packaging/monitoring/*
documents | while read -r file; do
    if [ -x "$file" ]; then mode=755; else mode=644; fi
    mode=$mode put "usr/share/doc/ringd/$(dirname "$file")" "$file"
done
python3 tools/manual/preprocess.py strip "$files"/usr/share/doc/ringd/{README.md,tools/manual/src/*.md}
cp -r --no-preserve=mode "$target/manual" "$files/usr/share/doc/ringd/html"

version=$(cargo pkgid --package ringd | sed 's/.*[#@]//')
glibc=$(readelf --version-info "$files"/usr/bin/* | sed -n 's/.*Name: GLIBC_\([0-9.]*\) .*/\1/p' | sort --version-sort | tail -n 1)
# zig links the code for unwinding into the programs.
if [ -n "${PACKAGE_ARCH:-}" ]; then libgcc=; else libgcc='libgcc-s1, '; fi
# Files are dated no later than the last commit, so that equal programs give equal packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
# Compressing the large unoptimized programs would take a minute, and these packages are only tested.
if [ "$profile" = dev ]; then deb=none rpm=w.ufdio; else deb=gzip rpm=w9.gzdio; fi

if command -v dpkg-deb >/dev/null; then
    {
        printf '%s\n' 'Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/' 'Upstream-Name: ringd' \
            'Copyright: The ringd developers' 'License: Apache-2.0'
        cat LICENSE
    } >"$files/usr/share/doc/ringd/copyright"
    mode=755 put DEBIAN tools/packaging/deb/{postinst,prerm,postrm}
    put DEBIAN tools/packaging/deb/{conffiles,templates}
    {
        cat tools/packaging/deb/control
        printf 'Version: %s-1\nDepends: libc6 (>= %s), %spasswd\n' "$version" "$glibc" "$libgcc"
        printf 'Architecture: %s\n' "$(sed 's/x86_64/amd64/;s/aarch64/arm64/' <<<"$arch")"
        printf 'Installed-Size: %s\n' "$(du -sk --apparent-size --exclude DEBIAN "$files" | cut -f 1)"
    } >"$files/DEBIAN/control"
    dpkg-deb --root-owner-group -Z$deb --build "$files" "$packages"
    rm -r "$files/DEBIAN" "$files/usr/share/doc/ringd/copyright"
fi

if command -v rpmbuild >/dev/null; then
    mv "$files"/usr/share/zsh/{vendor-completions,site-functions}
    rpmbuild --quiet -bb tools/packaging/rpm/ringd.spec --define "_topdir $target/rpmbuild" --define "_rpmdir $packages" \
        --define "_rpmfilename %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm" --define "_binary_payload $rpm" \
        --define "_buildhost localhost" --define "use_source_date_epoch_as_buildtime 1" \
        --define "clamp_mtime_to_source_date_epoch 1" --define "ringd_version $version" --define "ringd_files $files" \
        --define "ringd_glibc $glibc" --target "$arch"
fi
ls -l "$packages"
