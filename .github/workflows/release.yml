# Builds, signs and publishes a release when its tag is pushed. docs/dev/releasing.md has the settings that it needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions: {}

# Each release includes the packages of the one before it.
concurrency: release

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@34e114876b0b11c390a56381ad16ebd13914f8d5 # v4.3.1
        with:
          persist-credentials: false

      - uses: actions/setup-node@49933ea5288caeca8642d1e84afbd3f7d6820020 # v4.4.0
        with:
          node-version: 26

      # npm runs the scripts of other packages, so it has to be done before the keys are on this machine.
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes apt-utils gnupg
          npm ci

      - name: Download the previous release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          previous=$(gh release list --exclude-drafts --exclude-pre-releases --limit 1 --json tagName --jq '.[].tagName')
          if [ -n "$previous" ]; then
            gh release download "$previous" --dir "$RUNNER_TEMP/previous" --pattern '*.deb' --pattern 'SHA256SUMS*'
          fi

      - name: Build and sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
          APT_KEY: ${{ secrets.APT_KEY }}
          # It is set only for the first release after a change of the key.
          TAILMOX_KEY: ${{ vars.PREVIOUS_KEY }}
        run: |
          keys=$(mktemp -d)
          export GNUPGHOME=$keys
          trap 'gpgconf --kill gpg-agent; rm -rf "$keys"' EXIT
          install -m 600 /dev/stdin "$keys/release" <<<"${RELEASE_KEY:?is not set}"
          gpg --batch --import <<<"${APT_KEY:?is not set}"
          unset RELEASE_KEY APT_KEY
          id=$(gpg --list-secret-keys --with-colons | awk -F : '$1 == "fpr" { print $10; exit }')
          flags=(--tag "$GITHUB_REF_NAME" --sign "$keys/release" --apt-key "$id")
          if [ -d "$RUNNER_TEMP/previous" ]; then flags+=(--previous "$RUNNER_TEMP/previous"); fi
          node_modules/.bin/bun scripts/package.ts "${flags[@]}"

      # The executables for workstations would take most of the site's 1 GB, so only the release page has them.
      - name: Collect the site
        run: |
          mkdir "$RUNNER_TEMP/site"
          find dist -mindepth 1 -maxdepth 1 ! -name 'tailmox-*' -exec cp -R -t "$RUNNER_TEMP/site" {} +

      - uses: actions/upload-pages-artifact@7b1f4a764d45c48632c6b24a0339c27f5614fb0b # v4.0.0
        with:
          path: ${{ runner.temp }}/site

      - name: Create the release page
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## / { section++; next } section == 1' CHANGELOG.md >"$RUNNER_TEMP/notes.md"
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file "$RUNNER_TEMP/notes.md" \
            dist/tailmox[-_]* dist/install.sh dist/SHA256SUMS dist/SHA256SUMS.sig

  repository:
    needs: release
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5
