# SPDX-License-Identifier: GPL-2.0-or-later
"""Helpers for the tests that install mailha with pip instead of the Debian package."""

from __future__ import annotations

from twonode import layer, package

PIP = layer.Recipe("pip", ("git", "python3-venv", "python3-build", "make", "python3-setuptools-whl",
                           "python3-wheel-whl"))

# The nodes reach no index. Debian has the build requirements as wheels, and the rest as packages.
OFFLINE = "export PIP_NO_INDEX=1 PIP_FIND_LINKS=/usr/share/python-wheels"

VENV = "python3 -m venv --system-site-packages /opt/mailha"

# This builds the wheel from the source archive, and so tests both.
BUILD = "python3 -m build --outdir /root/dist /root/mailha >/dev/null"

INSTALL = {
    "wheel": f"{BUILD}; /opt/mailha/bin/pip install /root/dist/*.whl",
    "git": """
        cd /root/mailha; git init -q; git add .
        git -c user.name=root -c user.email=root@localhost commit -qm release; cd /
        /opt/mailha/bin/pip install 'mailha @ git+file://localhost/root/mailha'"""}

ALL_START = """
for agent in $(crm_resource --list-agents ocf:mailha); do
    crm_resource --show-metadata ocf:mailha:$agent >/dev/null
done
OCF_RESOURCE_INSTANCE=none /usr/lib/ocf/resource.d/mailha/fencing-guard monitor || [ $? = 7 ]
stonith_admin --metadata --agent fence_ipmi | grep -q 'name="fence_ipmi"'
systemctl cat mailha-sync@.service >/dev/null
mailha --version
"""


def install(lab, node, script, sources=None):
    """Run a script that installs from /root/mailha, and delete the sources afterwards."""
    lab.execute(node, ["tar", "-C", "/root", "-xf", "-"], input=sources or package.sources(),
                timeout=60)
    lab.execute(node, ["sh", "-euc", f"{OFFLINE}\n{script}\nrm -rf /root/mailha /root/dist"],
                timeout=900)
