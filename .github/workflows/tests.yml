# SPDX-License-Identifier: GPL-2.0-or-later
name: tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0      # the upgrade tests build earlier releases
          persist-credentials: false
      # The tests create a cluster in namespaces, with loop devices: the container needs privileges.
      - name: Run all tests on Debian 12
        run: docker run --rm --privileged --env CI=yes --volume "$PWD:/mailha" debian:12 /mailha/tests/run
