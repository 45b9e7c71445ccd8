# Builds the files of a release, and keeps them as an artifact. The owner publishes them with publish.yml.
name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # For the user namespace in which qemu runs.
      options: --init --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/toolchain
      # The release needs the source of its glibc, and Debian's mirrors may have dropped the version in this image.
      - run: apt-get update && apt-get install --yes --only-upgrade libc6-dev
      - run: make cargo-install
      # This also installs the cross compiler that the ARM64 packages need.
      - run: make arm64
      - run: make packages
      - run: deploy/packages/glibc-source target/packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
