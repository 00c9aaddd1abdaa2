# Runs the commands of README.md. Jobs need a virtual machine: the tests mount filesystems and create namespaces.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  tests:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 95
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: quick
            command: ./hekafs-up && ./run-tests && ./hekafs-up --down --purge
          - name: all
            command: .ci/run
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds an earlier commit.
          fetch-depth: 0
          persist-credentials: false
      # The tests install Debian's packages, so they run in Debian 12, with the privileges of the machine.
      - name: Run the tests
        env:
          COMMAND: ${{ matrix.command }}
        run: |
          sudo modprobe -a fuse loop overlay veth bridge nf_tables xfs btrfs
          sudo apt-get update -q
          sudo apt-get install -y -q debootstrap debian-archive-keyring
          sudo debootstrap --include=ca-certificates bookworm /debian
          sudo mkdir /debian/hekafs
          sudo unshare --mount --propagation private sh -ec '
            mount --bind /debian /debian
            for top in dev proc sys; do mount --rbind "/$top" "/debian/$top"; done
            mount --bind . /debian/hekafs
            cd /debian
            pivot_root . mnt
            umount --lazy /mnt
            cd /hekafs
            exec sh -c "$0"' "$COMMAND"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.name }}
          path: test-results/
