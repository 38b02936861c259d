# Builds the files of a release. A maintainer tests and publishes them, as CONTRIBUTING.md describes.
name: tag

on:
  push:
    tags: ["*"]

permissions:
  contents: read

jobs:
  release:
    uses: ./.github/workflows/run.yml
    with:
      command: |
        rustup target add aarch64-unknown-linux-gnu
        .ci/install release
        PATH=$PWD/target/tmp/clients/zig/bin:$PATH:$PWD/target/tmp/clients/book/bin tools/packaging/release.sh
      files: target/packages/release
