# Runs a command on the system that the scripts expect. The other workflows call this one.
name: run

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      files:
        description: The files to keep after the command, also if it fails.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # The tag pins the compiler, so that a new lint of Clippy fails no unrelated change.
      image: rust:1.100.1-bookworm
      # The tests need mounts, network namespaces, loop devices, and room in /dev/shm.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # The soak builds the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Prepare the tools
        run: |
          rustup component add clippy rustfmt
          git config --system safe.directory "$GITHUB_WORKSPACE"
      - name: Run the command
        run: bash -euo pipefail -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() && inputs.files != '' }}
        with:
          path: ${{ inputs.files }}
          if-no-files-found: ignore
