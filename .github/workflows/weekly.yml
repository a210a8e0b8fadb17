# SPDX-License-Identifier: GPL-2.0-or-later
name: weekly

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

# Together these jobs run every test that "tests/run all" leaves out.
jobs:
  tests:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350      # a hosted job may take six hours
    strategy:
      fail-fast: false
      matrix:
        part:
          - release
          - tools
          - weekly 1/8
          - weekly 2/8
          - weekly 3/8
          - weekly 4/8
          - weekly 5/8
          - weekly 6/8
          - weekly 7/8
          - weekly 8/8
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0      # the upgrade tests build earlier releases
          persist-credentials: false
      # tests/contract/test_mysql.py fetches MySQL with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
      # The tests create a cluster in namespaces, with loop devices: the container needs privileges.
      - name: Run the tests on Debian 12
        run: docker run --rm --privileged --env CI --volume "$PWD:/mailha"
          --volume "$RUNNER_TEMP/bin/micromamba:/usr/local/bin/micromamba:ro"
          --volume "$RUNNER_TEMP/logs:/var/tmp/mailha-lab-logs" debian:12
          /mailha/tests/run ${{ matrix.part }}
      - name: Make the logs readable
        if: always()
        run: sudo chown -R "$USER" "$RUNNER_TEMP/logs"
      - name: Keep the durations and the logs of the nodes
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ strategy.job-index }}      # a name must not contain a slash
          path: ${{ runner.temp }}/logs
