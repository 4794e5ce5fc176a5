# Makes all packages of a release, and keeps them as an artifact of the run. It publishes nothing:
# docs/internals/releases.md says how a person does.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  # Each binary runs a workflow on its own kind of machine.
  binary:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: linux-x86_64, runner: ubuntu-24.04 }
          - { target: linux-aarch64, runner: ubuntu-24.04-arm }
          - { target: macos-x86_64, runner: macos-15-intel }
          - { target: macos-aarch64, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: cargo xtask release tarball wheel npm --target ${{ matrix.target }}
      - uses: actions/upload-artifact@v6
        with:
          name: binary-${{ matrix.target }}
          path: target/package/bin
          if-no-files-found: error

  packages:
    needs: binary
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: binary-*
          merge-multiple: true
          path: target/built
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends buildah qemu-user libc6-arm64-cross libgcc-s1-arm64-cross
      # Root can install the Debian packages, and run the image. The job fails if it cannot make a kind that it names.
      - run: >-
          sudo env "HOME=$HOME" "PATH=$PATH" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN"
          cargo xtask release tarball wheel npm deb formula image chart
          --url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
          --binary target/built/linux-amd64/everspan --binary target/built/linux-arm64/everspan
          --binary target/built/macos-amd64/everspan --binary target/built/macos-arm64/everspan
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: |
            target/package
            !target/package/bin
          if-no-files-found: error
