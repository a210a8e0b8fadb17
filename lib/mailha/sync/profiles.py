# SPDX-License-Identifier: GPL-2.0-or-later
"""The config-sync profiles, by name. Every product that has a `config_sync` module provides one.

The config-sync agent loads the profiles on every call. They are therefore kept separate from
mailha.products.catalog, which takes longer to load.
"""

from __future__ import annotations

import importlib
import os

from mailha.agent.loading import LIBRARY
from mailha.sync.profile import ConfigurationProfile

SITE = "site"
"""The profile that takes its paths and packages from /etc/mailha/site.json, not from a product."""

PROFILES: dict[str, ConfigurationProfile] = {
    name: importlib.import_module(f"mailha.products.{name}.config_sync").PROFILE
    for name in sorted(os.listdir(f"{LIBRARY}/products"))
    if os.path.exists(f"{LIBRARY}/products/{name}/config_sync.py")}
