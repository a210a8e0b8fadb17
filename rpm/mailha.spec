# SPDX-License-Identifier: GPL-2.0-or-later
# rpmbuild -ba rpm/mailha.spec, with the archive of "git archive --prefix=mailha-VERSION/" as source.

%{!?_unitdir: %global _unitdir /usr/lib/systemd/system}
%{!?__python3: %global __python3 /usr/bin/python3}
%global ocf %{_prefix}/lib/ocf
# Messages and manual pages name this directory. SUSE has its documents elsewhere, and gets links.
%global named_docdir %{_datadir}/doc
# The agents need the exact options in their shebang lines, so rpmbuild must not rewrite them.
%undefine __brp_mangle_shebangs

Name:           mailha
Version:        1.2.0
Release:        1%{?dist}
Summary:        Pacemaker agents for highly available mail servers
License:        GPL-2.0-or-later
Group:          System Environment/Daemons
Packager:       mailha maintainers <maintainers@mailha.invalid>
Source0:        %{name}-%{version}.tar.gz
BuildArch:      noarch
BuildRequires:  make
BuildRequires:  python3 >= 3.9
Requires:       python3 >= 3.9
Requires:       pacemaker
Requires:       resource-agents
Requires:       rsync
Recommends:     openssh-clients
Recommends:     python3-cryptography
Recommends:     (python3-dns or python3-dnspython)
Recommends:     python3-pyspf
Recommends:     python3-lxml
Recommends:     python3-pexpect

%description
Resource agents and fence agents that keep a mail server available on two or
more nodes. If one node fails, another takes over, and no acknowledged mail is
lost or damaged. The agents support Dovecot, Cyrus, Kopano and BlueMind.
"mailha setup" moves a whole site with these or any other mail server into a
cluster. It needs python3-lxml.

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

make install-cockpit DESTDIR=%{buildroot} PREFIX=%{_prefix}

make install-prove DESTDIR=%{buildroot} PREFIX=%{_prefix} MANDIR=%{_mandir} \
    DOCDIR=%{_docdir}/pacemaker-prove PYTHON=%{__python3}

%if "%{_docdir}" != "%{named_docdir}"
mkdir -p %{buildroot}%{named_docdir}
ln -sr %{buildroot}%{_docdir}/%{name} %{buildroot}%{_docdir}/pacemaker-prove %{buildroot}%{named_docdir}
%endif

%preun
# $1 is 0 for a removal, and 1 for an upgrade. An upgrade needs no action.
if [ "$1" = 0 ]; then
    %{_sbindir}/mailha removal
fi

%postun
if [ "$1" = 0 ]; then
    rm -rf /run/mailha
fi

%files
%license LICENSE
%{_docdir}/%{name}
%if "%{_docdir}" != "%{named_docdir}"
%{named_docdir}/%{name}
%endif
%{ocf}/resource.d/mailha
%{ocf}/lib/mailha
%{_sbindir}/fence_bmc_redfish
%{_sbindir}/fence_ipmi
%{_sbindir}/fence_libvirt
%{_sbindir}/fence_racadm
%{_sbindir}/mailha
%{_sbindir}/mailha-alert
%{_sbindir}/mailha-drbd
%{_sbindir}/mailha-vote
%dir %{_sysconfdir}/needrestart
%dir %{_sysconfdir}/needrestart/conf.d
%config(noreplace) %{_sysconfdir}/needrestart/conf.d/mailha.conf
%dir %{_datadir}/bash-completion
%dir %{_datadir}/bash-completion/completions
%{_datadir}/bash-completion/completions/mailha
%{_mandir}/man7/mailha*.7*
%{_mandir}/man7/ocf_mailha_*.7*
%{_mandir}/man8/fence_*.8*
%{_mandir}/man8/mailha*.8*
%{_unitdir}/*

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
* Fri Jan 01 2027 mailha maintainers <maintainers@mailha.invalid> - 1.2.0-1
- See CHANGELOG.md.

* Wed Dec 30 2026 mailha maintainers <maintainers@mailha.invalid> - 1.1.0-1
- See CHANGELOG.md.

* Sat Dec 26 2026 mailha maintainers <maintainers@mailha.invalid> - 1.0.0-1
- See CHANGELOG.md.
