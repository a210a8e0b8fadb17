# SPDX-License-Identifier: GPL-2.0-or-later
# Installs mailha in the standard locations. The packages in debian/ and rpm/ use these targets.
#
#     sudo make install                 onto this machine
#     make install DESTDIR=/tmp/root    into a directory, for a package
#     sudo make uninstall               removes the files of "install"
#     sudo make install-cockpit         the page in Cockpit; uninstall-cockpit removes it
#     make check                        types, style and the quick unit tests
#     make test-agents                  the agents' unit tests, without root or network, for a package
#     make format                       format the new and rewritten Python files
#     make html                         the manual as a site, in build/html
#     make metadata                     records the public names, and updates their lists in docs/
#
# No target enables, starts or stops a service.

DESTDIR =
PREFIX = /usr
# Pacemaker finds agents only in /usr/lib/ocf and /usr/sbin, so use another PREFIX only for tests.
OCF = $(PREFIX)/lib/ocf
AGENTDIR = $(OCF)/resource.d/mailha
LIBDIR = $(OCF)/lib/mailha
SBINDIR = $(PREFIX)/sbin
UNITDIR = $(PREFIX)/lib/systemd/system
DOCDIR = $(PREFIX)/share/doc/mailha
MANDIR = $(PREFIX)/share/man
COCKPITDIR = $(PREFIX)/share/cockpit/mailha
COMPLETIONDIR = $(PREFIX)/share/bash-completion/completions
NEEDRESTART = /etc/needrestart/conf.d/mailha.conf
PYTHON = /usr/bin/python3
# Without compiled modules, a monitor takes twice as long. Debian's packages compile on the node.
# Each module records its installed path (-d) for tracebacks and debuggers.
COMPILE = yes
HTMLDIR = build/html

INSTALL = install
version := $(shell sed -n 's/^__version__ = "\(.*\)"/\1/p' lib/mailha/__init__.py)
agents := $(notdir $(wildcard agents/*))
programs := $(wildcard fence/* bin/*)
units := $(wildcard units/*.service units/*.timer units/*.d/*.conf)
modules := $(shell cd lib && find mailha -name '*.py' -o -name '*.sh' -o -name '*.xml' \
    -o -name '*.json' -o -name py.typed | sort)
documents := $(shell find examples docs -type f | sort)
pages := $(patsubst man/%.in,%,$(wildcard man/*.8.in))

# The modules that "mailha prove" and "mailha why" need, for the package pacemaker-prove.
PROVEDIR = $(PREFIX)/share/pacemaker-prove
proving := $(shell cd lib && find mailha/__init__.py mailha/common mailha/console mailha/cli/__init__.py \
    mailha/cli/main.py mailha/cli/commands.py mailha/cli/outlines.py mailha/tasks/__init__.py \
    mailha/cli/prove.py mailha/cli/why.py mailha/agent \
    mailha/cluster mailha/node mailha/prove mailha/why mailha/fencing/__init__.py \
    mailha/fencing/deadline.py mailha/fencing/failures.py mailha/fencing/secrets.py \
    mailha/peering mailha/sync/__init__.py \
    mailha/sync/outdated.py mailha/sync/deferral.py mailha/sync/places.py mailha/sync/settings.py \
    -name '*.py' | sort)

.PHONY: all install install-prove install-cockpit uninstall uninstall-cockpit check test-agents format html metadata

all:
	@echo "There is nothing to build: sudo make install"

# Monitors run during an update, so the order matters: the new modules, then the agents that import
# them, then the removal of the old modules. An interrupted upgrade of the packages may have left
# in-use, which would keep the previous library in use.
install:
	for module in $(modules); do \
	    $(INSTALL) -D -m 0644 lib/$$module $(DESTDIR)$(OCF)/lib/$$module || exit 1; done
	rm -f $(DESTDIR)$(LIBDIR).previous/in-use
	$(INSTALL) -d $(DESTDIR)$(AGENTDIR) $(DESTDIR)$(SBINDIR) $(DESTDIR)$(UNITDIR)
	$(INSTALL) -m 0755 $(addprefix agents/,$(agents)) $(DESTDIR)$(AGENTDIR)
	$(INSTALL) -m 0755 $(programs) $(DESTDIR)$(SBINDIR)
	for unit in $(units); do \
	    $(INSTALL) -D -m 0644 $$unit $(DESTDIR)$(UNITDIR)/$${unit#units/} || exit 1; done
	if [ -z "$(DESTDIR)" ] && [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
	$(INSTALL) -D -m 0644 completions/mailha $(DESTDIR)$(COMPLETIONDIR)/mailha
	[ $(PREFIX) != /usr ] || [ -e $(DESTDIR)$(NEEDRESTART) ] || \
	    $(INSTALL) -D -m 0644 examples/nodes/needrestart.conf $(DESTDIR)$(NEEDRESTART)
	(cd $(DESTDIR)$(OCF)/lib && find mailha -type f) | while read -r module; do \
	    [ -f lib/$$module ] || rm $(DESTDIR)$(OCF)/lib/$$module || exit 1; done
	find $(DESTDIR)$(LIBDIR) -type d -empty -delete
	for document in $(documents); do \
	    mode=0644; if [ -x $$document ]; then mode=0755; fi; \
	    $(INSTALL) -D -m $$mode $$document $(DESTDIR)$(DOCDIR)/$$document || exit 1; done
	$(INSTALL) -m 0644 README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md $(DESTDIR)$(DOCDIR)
	$(INSTALL) -d $(DESTDIR)$(MANDIR)/man7 $(DESTDIR)$(MANDIR)/man8
	$(PYTHON) -I man/generate $(DESTDIR)$(MANDIR)/.pages
	cd $(DESTDIR)$(MANDIR)/.pages && chmod 0644 * && mv *.7 ../man7 && mv *.8 ../man8
	rmdir $(DESTDIR)$(MANDIR)/.pages
	if [ "$(COMPILE)" = yes ]; then \
	    $(PYTHON) -m compileall -q -f -d $(LIBDIR) $(DESTDIR)$(LIBDIR); fi
	@[ -n "$(DESTDIR)" ] || echo "mailha is installed. For a new cluster, install it on both machines and run 'mailha setup' on one."

install-prove: DOCDIR = $(PREFIX)/share/doc/pacemaker-prove
install-prove:
	$(INSTALL) -D -m 0755 standalone/pacemaker-prove $(DESTDIR)$(PREFIX)/bin/pacemaker-prove
	ln -sf pacemaker-prove $(DESTDIR)$(PREFIX)/bin/pacemaker-why
	for module in $(proving); do \
	    $(INSTALL) -D -m 0644 lib/$$module $(DESTDIR)$(PROVEDIR)/$$module || exit 1; done
	$(INSTALL) -D -m 0644 docs/prove.md $(DESTDIR)$(DOCDIR)/README.md
	$(INSTALL) -m 0644 docs/why.md $(DESTDIR)$(DOCDIR)
	$(INSTALL) -d $(DESTDIR)$(MANDIR)/man8
	$(PYTHON) -I man/generate $(DESTDIR)$(MANDIR)/.pages
	for name in prove why; do \
	    sed -E -e 's/mailha(\\-| )(prove|why)/pacemaker\\-\2/g; s/MAILHA-/PACEMAKER-/' \
	        -e 's,doc/mailha/docs/why,doc/pacemaker\\-prove/why,' $(DESTDIR)$(MANDIR)/.pages/mailha-$$name.8 \
	        > $(DESTDIR)$(MANDIR)/man8/pacemaker-$$name.8 || exit 1; done
	rm -r $(DESTDIR)$(MANDIR)/.pages

install-cockpit:
	$(INSTALL) -d $(DESTDIR)$(COCKPITDIR)
	$(INSTALL) -m 0644 cockpit/* $(DESTDIR)$(COCKPITDIR)

uninstall-cockpit:
	@if [ -z "$(DESTDIR)" ] && { dpkg -S $(COCKPITDIR) || rpm -qf $(COCKPITDIR); } >/dev/null 2>&1; \
	then echo "the page was installed from a package: remove it with 'apt remove mailha-cockpit' or 'dnf remove mailha-cockpit'" >&2; \
	    exit 1; fi
	rm -rf $(DESTDIR)$(COCKPITDIR)

# Like the removal of a package, this fails while a resource runs here, and removes the guards.
# It does not remove files that belong to a package.
uninstall:
	@if [ -z "$(DESTDIR)" ] && { dpkg -S $(LIBDIR) || rpm -qf $(LIBDIR); } >/dev/null 2>&1; \
	then echo "mailha was installed from a package: remove it with 'apt remove mailha-common' or 'dnf remove mailha-common'" >&2; \
	    exit 1; fi
	if [ -z "$(DESTDIR)" ] && [ -x $(SBINDIR)/mailha ]; then $(SBINDIR)/mailha removal; fi
	if [ -z "$(DESTDIR)" ]; then rm -rf /run/mailha; fi
	rm -rf $(DESTDIR)$(AGENTDIR) $(DESTDIR)$(LIBDIR) $(DESTDIR)$(DOCDIR)
	rm -f $(addprefix $(DESTDIR)$(SBINDIR)/,$(notdir $(programs)))
	rm -f $(addprefix $(DESTDIR)$(UNITDIR)/,$(units:units/%=%))
	rm -f $(DESTDIR)$(COMPLETIONDIR)/mailha
	[ $(PREFIX) != /usr ] || rm -f $(DESTDIR)$(NEEDRESTART)
	rm -f $(DESTDIR)$(MANDIR)/man7/mailha-*.7 $(DESTDIR)$(MANDIR)/man7/ocf_mailha_*.7
	rm -f $(addprefix $(DESTDIR)$(MANDIR)/man8/,$(pages))

check:
	tests/run check

# pytest 6.2 does not know the setting pythonpath. Debian 11 has 6.0, which cannot run the tests.
test-agents:
	if $(PYTHON) -c 'import pytest, sys; sys.exit(hasattr(pytest, "MonkeyPatch"))'; \
	then echo "The tests are skipped: they need pytest 6.2 or later."; \
	else PYTHONPATH=lib:lab:tests:packages $(PYTHON) -B -m pytest -q -p no:cacheprovider \
	    -o addopts= -m 'not all' \
	    $(sort $(wildcard $(patsubst %,tests/unit/test_%*.py,*agent fencing_ services_))); fi

format:
	/usr/bin/python3 tests/lint/formatting.py

# A warning, such as a dead link, is an error. Without -E, only the first run would report it.
html:
	@$(PYTHON) -c 'import furo, myst_parser' 2>/dev/null || \
	    { echo "Sphinx is missing: apt install python3-sphinx python3-myst-parser furo" >&2; exit 1; }
	$(PYTHON) -B -m sphinx -q -E -W --keep-going -c man/html . $(HTMLDIR)
	@echo "Open $(HTMLDIR)/index.html in a browser."

metadata:
	sed -i 's/^\(Version: *\).*/\1$(version)/' rpm/mailha.spec
	grep -q '^mailha ($(version))' debian/changelog || { echo "add $(version) to debian/changelog" >&2; exit 1; }
	rm -f lib/mailha/metadata/*.xml
	for agent in $(agents); do \
	    agents/$$agent meta-data > lib/mailha/metadata/$$agent.xml || exit 1; done
	for agent in $(notdir $(wildcard fence/*)); do \
	    fence/$$agent -o metadata > lib/mailha/metadata/$$agent.xml || exit 1; done
	cd lib && $(PYTHON) -c 'from mailha.cli import main; print(main.render_outlines())' \
	    > mailha/metadata/commands.json
	$(PYTHON) -I man/generate --docs docs
