# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha accept-version`: allow a new release of the mail server to upgrade the data."""
