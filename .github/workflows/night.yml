name: night

on:
  schedule:
    - cron: 23 2 * * *
  workflow_dispatch:

permissions:
  contents: read

jobs:
  swarm:
    uses: ./.github/workflows/run.yml
    with:
      command: SWARM_MINUTES=60 .ci/run soak swarm
      files: target/tmp/ringd-test-*
  seeds:
    uses: ./.github/workflows/run.yml
    with:
      command: .ci/run soak seeds
  dependencies:
    uses: ./.github/workflows/run.yml
    with:
      command: cargo install --locked cargo-deny && cargo deny --workspace --locked check
