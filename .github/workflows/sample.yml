# Runs another sample of the lab tests each night. They gate no change (docs/dev/testing.md#which-lab-tests-run).
name: Sample

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions: {}

concurrency: sample

jobs:
  sample:
    runs-on: ubuntu-24.04
    # The lab needs root on Debian, and the machine's loop devices.
    container:
      image: debian:13
      options: --privileged --init --volume /dev:/dev
    timeout-minutes: 180
    permissions:
      contents: read
    steps:
      - name: Install the tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ca-certificates git libatomic1

      - uses: actions/checkout@34e114876b0b11c390a56381ad16ebd13914f8d5 # v4.3.1
        with:
          persist-credentials: false

      - uses: actions/setup-node@49933ea5288caeca8642d1e84afbd3f7d6820020 # v4.4.0
        with:
          node-version: 26

      - uses: actions/setup-go@d35c59abb061a4a6fb18e82ac0862c26744d6ab5 # v5.5.0
        with:
          go-version: "1.27"
          cache: false

      # The run's number is the seed, so that nights without a commit still draw other tests.
      - name: Run the sample
        env:
          TAILMOX_SEED: ${{ github.run_number }}
        run: npm run test:sample -- --minutes 90 --fail-on-skip
