# `tools/packaging/build.sh` calls rpmbuild with this file, to pack the files that it has prepared.
# They are complete, so rpmbuild must not strip, compress or analyze them.
%global __spec_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: ringd
Version: %{ringd_version}
Release: 1
Summary: A replicated key-value store with etcd's APIs
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= 2.34
Requires: shadow-utils

%description
A replicated key-value store with etcd's APIs

%install
mkdir -p %{buildroot}
cp -a %{ringd_files}/. %{buildroot}

%post
# Creates the system user and its directory. An upgrade keeps them, and restarts a running member.
if ! getent passwd ringd >/dev/null; then
    systemd-sysusers ringd.conf 2>/dev/null ||
        useradd --system --user-group --no-create-home --home-dir /var/lib/ringd --shell /sbin/nologin ringd
fi
if [ ! -d /var/lib/ringd ]; then install -d -m 0700 -o ringd -g ringd /var/lib/ringd; fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ "$1" -ge 2 ]; then systemctl try-restart ringd.service || :; fi
fi

%preun
# The package is removed, so stop the member. Its data in /var/lib/ringd and its user stay.
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then systemctl disable --now ringd.service || :; fi

%files
%defattr(-,root,root)
%config(noreplace) /etc/ringd/ringd.conf
/usr/bin/*
/usr/lib/systemd/system/ringd.service
/usr/lib/sysusers.d/ringd.conf
/usr/lib/tmpfiles.d/ringd.conf
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/ringd
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/ringd
%doc /usr/share/man/man1/*
