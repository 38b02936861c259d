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
Requires: glibc >= %{ringd_glibc}
Requires: shadow-utils

%description
A replicated key-value store with etcd's APIs

%install
mkdir -p %{buildroot}
cp -a %{ringd_files}/. %{buildroot}

%post
# Creates the system user and its directory. An upgrade keeps them, and restarts the running members.
if ! getent passwd ringd >/dev/null; then
    systemd-sysusers ringd.conf 2>/dev/null ||
        useradd --system --user-group --no-create-home --home-dir /var/lib/ringd --shell /sbin/nologin ringd
fi
if [ ! -d /var/lib/ringd ]; then install -d -m 0700 -o ringd -g ringd /var/lib/ringd; fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ "$1" -ge 2 ]; then /usr/lib/ringd/list-services | xargs -n 1 systemctl try-restart || :; fi
fi

%preun
# The package is removed, so stop the members. Their data and the user stay.
if [ "$1" -eq 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable ringd.service || :
    /usr/lib/ringd/list-services | xargs systemctl stop || :
fi

%files
%defattr(-,root,root)
%config(noreplace) /etc/ringd/ringd.conf
/usr/bin/*
/usr/lib/ringd
/usr/lib/systemd/system/ringd.service
/usr/lib/sysusers.d/ringd.conf
/usr/lib/tmpfiles.d/ringd.conf
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/ringd
/usr/share/zsh/site-functions/*
%doc /usr/share/doc/ringd
%doc /usr/share/man/man1/*
