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

# Together these jobs run all of "tests/run all", and every journey with all its stages.
jobs:
  tests:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part:
          - lint unit contract
          - lab
          - journey bluemind
          - journey cyrus
          - journey docker
          - journey dovecot
          - journey drbd
          - journey san
          - journey exim
          - journey kopano
          - journey previous
          - journey spare
          - journey watchdog
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0      # the upgrade tests build earlier releases
          persist-credentials: false
      # The tests create a cluster in namespaces, with loop devices: the container needs privileges.
      - name: Run the tests on Debian 12
        run: docker run --rm --privileged --env CI --volume "$PWD:/mailha"
          --volume "$RUNNER_TEMP/logs:/var/tmp/mailha-lab-logs" debian:12
          /mailha/tests/run ${{ matrix.part }}
      - name: Make the logs readable
        if: always()
        run: sudo chown -R "$USER" "$RUNNER_TEMP/logs"
      - name: Keep the ledger, the durations and the logs of the nodes
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.part }}
          path: ${{ runner.temp }}/logs

  ledger:
    needs: tests
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: build/logs
      - name: Verify that every command, agent and step has succeeded
        run: docker run --rm --volume "$PWD:/mailha" --workdir /mailha debian:12
          tests/run ledger build/logs/*/ledger.txt

  venv:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: Run the unit tests in a virtual environment, without root
        run: python3 -m venv .venv && . .venv/bin/activate && pip install -e '.[test]' && pytest
