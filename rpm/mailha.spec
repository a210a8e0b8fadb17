# SPDX-License-Identifier: GPL-2.0-or-later
# rpmbuild -ba rpm/mailha.spec, with the archive of "git archive --prefix=mailha-VERSION/" as source.

%{!?_unitdir: %global _unitdir /usr/lib/systemd/system}
%{!?__python3: %global __python3 /usr/bin/python3}
%global ocf %{_prefix}/lib/ocf
# The agents' first line is what they are to run with; nothing may rewrite it.
%undefine __brp_mangle_shebangs

Name:           mailha
Version:        1.0.0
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
Recommends:     python3-lxml
Recommends:     python3-pexpect

%description
Resource agents and fence agents that keep a mail server available on two or
more nodes: when one dies, another takes over, and no mail that was
acknowledged is lost or damaged. They are made for Dovecot, Cyrus, Kopano and
BlueMind. "mailha setup", which needs python3-lxml, moves a whole site with
these or any other mail server into a cluster.

Nothing starts without fencing that works, over a disk that is not mounted, on
storage that ruins mail, or with software that is older than the data.

%package cockpit
Summary:        Cockpit page for mailha clusters
Requires:       %{name} >= %{version}
Requires:       cockpit-bridge
Suggests:       cockpit

%description cockpit
Shows in Cockpit, the web console, where the mail is, whether it flows and
whether the other node can take over, with findings, remedies and the last
incidents. The page changes nothing.

This package does not install or enable Cockpit's web server, which admits
every user with a system password.

%package -n pacemaker-prove
Summary:        Find what a fault would break in a Pacemaker cluster
Requires:       python3 >= 3.9
Requires:       pacemaker-cli

%description -n pacemaker-prove
Simulates every single and double fault of a Pacemaker cluster before its
configuration is loaded: nodes, power, network, fence devices, resources. It
says whether data are ever active on two nodes, what does not come back by
itself, and which change of the configuration helps.

It works for any cluster, from a CIB, a file for crmsh or a script of pcs
commands, and needs neither a running cluster nor resource agents.

pacemaker-why says what happened in a cluster, what caused it, and what is
left to do.

%prep
%autosetup

%build

%install
# Fedora 42 has no sbin of its own any more, and only the macros know what a distribution thinks.
make install DESTDIR=%{buildroot} PREFIX=%{_prefix} SBINDIR=%{_sbindir} MANDIR=%{_mandir} \
    UNITDIR=%{_unitdir} DOCDIR=%{_docdir}/%{name} PYTHON=%{__python3}

make install-cockpit DESTDIR=%{buildroot} PREFIX=%{_prefix}

make install-prove DESTDIR=%{buildroot} PREFIX=%{_prefix} MANDIR=%{_mandir} PYTHON=%{__python3}

%preun
# 0: a removal; 1: an upgrade, which touches nothing.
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
%{_bindir}/pacemaker-prove
%{_bindir}/pacemaker-why
%{_datadir}/pacemaker-prove
%{_mandir}/man8/pacemaker-prove.8*
%{_mandir}/man8/pacemaker-why.8*

%changelog
* Sat Dec 26 2026 mailha maintainers <maintainers@mailha.invalid> - 1.0.0-1
- See CHANGELOG.md.
