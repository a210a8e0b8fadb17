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
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0      # the upgrade tests build earlier releases
          persist-credentials: false
      # The tests create a cluster in namespaces, with loop devices: the container needs privileges.
      - name: Run every command and agent on Debian 12 (tests/run all)
        run: docker run --rm --privileged --volume "$PWD:/mailha"
          --volume "$RUNNER_TEMP/logs:/var/tmp/mailha-lab-logs" debian:12 /mailha/.ci/run
      - name: Keep the logs of the nodes
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: lab-logs
          path: ${{ runner.temp }}/logs
