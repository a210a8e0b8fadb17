# SPDX-License-Identifier: GPL-2.0-or-later
# rpmbuild -ba rpm/mailha.spec, with the archive of "git archive --prefix=mailha-VERSION/" as source.

%{!?_unitdir: %global _unitdir /usr/lib/systemd/system}
%{!?__python3: %global __python3 /usr/bin/python3}
%bcond_without check
%global ocf %{_prefix}/lib/ocf
%global library %{ocf}/lib/mailha
# Messages and manual pages name this directory. SUSE has its documents elsewhere, and gets links.
%global named_docdir %{_datadir}/doc
# The agents need the exact options in their shebang lines, so rpmbuild must not rewrite them.
%undefine __brp_mangle_shebangs

Name:           mailha
Version:        2.0.0
Release:        1%{?dist}
Summary:        Setup and daily tasks of highly available mail servers
License:        GPL-2.0-or-later
Group:          System Environment/Daemons
Packager:       mailha maintainers <maintainers@mailha.invalid>
Source0:        %{name}-%{version}.tar.gz
BuildArch:      noarch
BuildRequires:  make
BuildRequires:  python3 >= 3.9
%if %{with check}
BuildRequires:  openssl
BuildRequires:  python3-cryptography
BuildRequires:  python3-hypothesis
BuildRequires:  python3-lxml
BuildRequires:  python3-pytest
%endif
Requires:       %{name}-common = %{version}-%{release}
Requires:       fence-agents-%{name} = %{version}-%{release}
Requires:       resource-agents-%{name} = %{version}-%{release}
Requires(preun): fence-agents-%{name} resource-agents-%{name}
Requires:       e2fsprogs
Requires:       hostname
Requires:       iputils
Requires:       kmod
Requires:       openssl
Requires:       pacemaker
Requires:       python3-lxml
Recommends:     (python3-dns or python3-dnspython)
Recommends:     python3-pyspf

%description
mailha keeps a mail server available on two nodes. If one node fails, the other
takes over, and no acknowledged mail is lost or damaged.

"mailha setup" moves a whole site with Dovecot, Cyrus, Kopano, BlueMind or any
other IMAP server into a Pacemaker cluster. Further commands show its status,
send alerts, update it, back it up and restore it.

%package common
Summary:        Shared library and manual of the agents for mail servers
Requires:       python3 >= 3.9
Requires(pre):  coreutils

%description common
mailha keeps a mail server available on two or more nodes with Pacemaker.

This package has the Python modules that its resource agents and fence agents
share, the manual, and example configurations.

%package -n fence-agents-%{name}
Summary:        Fence agents for IPMI, Redfish, iDRAC and libvirt
Requires:       %{name}-common = %{version}-%{release}
Requires(preun): %{name}-common
Requires:       openssh-clients
Requires:       python3-cryptography
Requires:       python3-pexpect

%description -n fence-agents-%{name}
These fence agents work in any Pacemaker cluster. Each reports a node as fenced
only after it has read the power as off.

%package -n resource-agents-%{name}
Summary:        Pacemaker resource agents for mail servers
Requires:       %{name}-common = %{version}-%{release}
Requires(preun): %{name}-common
Requires:       (iproute or iproute2)
Requires:       openssh-clients
Requires:       (pacemaker or pacemaker-remote)
Requires:       pacemaker-cli
Requires:       procps
Requires:       resource-agents
Requires:       rsync
Recommends:     nftables

%description -n resource-agents-%{name}
OCF resource agents for BlueMind, Kopano, Cyrus, Dovecot, Postfix and MariaDB,
and for the replication of their configuration.

The mail server does not start if fencing does not work, the disk is not
mounted, the storage is unsafe for mail, or the software is older than the
data.

%package cockpit
Summary:        Cockpit page for mailha clusters
Requires:       %{name} >= %{version}
Requires:       cockpit-bridge
Suggests:       cockpit

%description cockpit
This page for the Cockpit web console shows the active node, whether mail
flows, and whether the standby can take over. It also lists findings, remedies
and recent incidents. The page is read-only.

This package does not install or enable Cockpit's web server, which lets
every user with a system password log in.

%package -n pacemaker-prove
Summary:        Find what a fault would break in a Pacemaker cluster
Requires:       python3 >= 3.9
Requires:       pacemaker-cli

%description -n pacemaker-prove
Simulates every single and double fault of a Pacemaker cluster before its
configuration is loaded: nodes, power, network, fence devices, resources. It
reports whether data can become active on two nodes, which resources do not
recover automatically, and which configuration change helps.

It reads the configuration of any cluster from a CIB, a crmsh file or a pcs
script. It needs neither a running cluster nor resource agents.

pacemaker-why reports what happened in a cluster, what caused it, and what is
left to do.

%prep
%autosetup

%build

%install
# Use the distribution's macros: Fedora 42, for example, has no separate sbin.
make install DESTDIR=%{buildroot} PREFIX=%{_prefix} SBINDIR=%{_sbindir} MANDIR=%{_mandir} \
    UNITDIR=%{_unitdir} DOCDIR=%{_docdir}/%{name} PYTHON=%{__python3}
%{__python3} packages/split.py rpm %{buildroot}

make install-cockpit DESTDIR=%{buildroot} PREFIX=%{_prefix}

make install-prove DESTDIR=%{buildroot} PREFIX=%{_prefix} MANDIR=%{_mandir} \
    DOCDIR=%{_docdir}/pacemaker-prove PYTHON=%{__python3}

%if "%{_docdir}" != "%{named_docdir}"
mkdir -p %{buildroot}%{named_docdir}
ln -sr %{buildroot}%{_docdir}/%{name} %{buildroot}%{_docdir}/pacemaker-prove %{buildroot}%{named_docdir}
%endif

%check
%if %{with check}
make test-agents PYTHON=%{__python3}
%endif

%pre common
# Keep the present library in use until all packages are upgraded; mailha/__init__.py loads the copy.
if [ -e %{library}/__init__.py ] && [ ! -e %{library}.previous/in-use ]; then
    rm -rf %{library}.previous &&
        cp -al %{library} %{library}.previous &&
        touch %{library}.previous/in-use
fi

%post -n resource-agents-%{name}
# The next shutdown must already stop the cluster before the storage. This restarts nothing.
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
fi

%posttrans common
# The copy stays until the next upgrade, because a running program may still load from it.
rm -f %{library}.previous/in-use

%preun
# $1 is 0 for a removal, and 1 for an upgrade. An upgrade needs no action.
if [ "$1" = 0 ]; then
    %{_sbindir}/mailha removal
fi

%preun -n resource-agents-%{name}
# After a refusal, rpm goes on with the other packages. So each one waits for those that need it.
if [ "$1" = 0 ]; then
    [ ! -e %{library}/site/__init__.py ] && %{_sbindir}/mailha removal
fi

%preun -n fence-agents-%{name}
if [ "$1" = 0 ]; then
    [ ! -e %{library}/site/__init__.py ] &&
        cd %{ocf}/lib && %{__python3} -Es -m mailha.fencing.removal
fi

%preun common
if [ "$1" = 0 ]; then
    [ ! -e %{library}/fencing/__init__.py ] && [ ! -e %{library}/services/__init__.py ]
fi

%postun common
if [ "$1" = 0 ]; then
    rm -rf /run/mailha %{library}.previous
fi

%files -f %{name}.files
%license LICENSE

%files common -f %{name}-common.files
%license LICENSE
%dir %{ocf}
%dir %{ocf}/lib
%if "%{_docdir}" != "%{named_docdir}"
%{named_docdir}/%{name}
%endif

%files -n fence-agents-%{name} -f fence-agents-%{name}.files

%files -n resource-agents-%{name} -f resource-agents-%{name}.files

%files cockpit
%license LICENSE
%{_datadir}/cockpit/mailha

%files -n pacemaker-prove
%license LICENSE
%{_docdir}/pacemaker-prove
%if "%{_docdir}" != "%{named_docdir}"
%{named_docdir}/pacemaker-prove
%endif
%{_bindir}/pacemaker-prove
%{_bindir}/pacemaker-why
%{_datadir}/pacemaker-prove
%{_mandir}/man8/pacemaker-prove.8*
%{_mandir}/man8/pacemaker-why.8*

%changelog
* Sun Jan 10 2027 mailha maintainers <maintainers@mailha.invalid> - 2.0.0-1
- See CHANGELOG.md.

* Tue Jan 05 2027 mailha maintainers <maintainers@mailha.invalid> - 1.5.0-1
- See CHANGELOG.md.

* Mon Jan 04 2027 mailha maintainers <maintainers@mailha.invalid> - 1.4.0-1
- See CHANGELOG.md.

* Sat Jan 02 2027 mailha maintainers <maintainers@mailha.invalid> - 1.3.0-1
- See CHANGELOG.md.

* Fri Jan 01 2027 mailha maintainers <maintainers@mailha.invalid> - 1.2.0-1
- See CHANGELOG.md.

* Wed Dec 30 2026 mailha maintainers <maintainers@mailha.invalid> - 1.1.0-1
- See CHANGELOG.md.

* Sat Dec 26 2026 mailha maintainers <maintainers@mailha.invalid> - 1.0.0-1
- See CHANGELOG.md.
