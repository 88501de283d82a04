name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

# Each job takes the newest patch of Go. The image and the runners can have an older one, and go.mod names the oldest.
jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    # The script installs Debian packages, and the tests mount file systems on loop devices. Their Docker needs cgroups, and a /tmp that is no overlay.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --volume /dev:/dev --volume /tmp --cgroupns host
    env:
      # The checkout belongs to another user than the container's.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the releases are built from history
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/go-build
            ~/.cache/tercet
            /go/pkg/mod
          key: ${{ hashFiles('**/go.sum', '.ci/*') }}
      - run: .ci/run ${{ github.event_name == 'schedule' && 'full' || '' }}

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - run: make --keep-going test test-rest bench

  vulnerabilities:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
      - run: make vulncheck
