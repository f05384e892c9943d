# Builds, signs and drafts a release for a tag such as v0.3.0. docs/releasing.md describes the secret RELEASE_KEY.
name: release
on:
  push:
    tags: ['v[0-9]*']

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    container:
      # Debian 12. The link runs containers to order the functions.
      image: rust:1.100-bookworm
      options: --privileged --volume /tmp
    steps:
      - uses: actions/checkout@v7
      - name: Compare the tag with the version and the changelog
        run: |
          git config --global --add safe.directory "$PWD"
          test "v$(cargo pkgid -p orch | sed 's/.*[@#]//')" = "$GITHUB_REF_NAME"
          grep -qx "## ${GITHUB_REF_NAME#v}" CHANGELOG.md
          if grep -x 'Not released yet.' CHANGELOG.md; then exit 1; fi
      - name: Install the tools
        run: |
          rustup component add rustfmt clippy
          tests/setup
          cargo install --locked cargo-deny --version "$(sed -n 's/^CARGO_DENY=//p' tests/setup)"
      - name: Check the dependencies
        run: cargo deny --locked check
      - name: Build
        run: deploy/release release
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: release
          if-no-files-found: error

  # A job of its own, so that no build script of a dependency runs beside the key.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: release
      - name: Sign
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          umask 077
          printenv RELEASE_KEY >"$RUNNER_TEMP/release.key"
          deploy/sign "$RUNNER_TEMP/release.key" release
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v title="## ${GITHUB_REF_NAME#v}" '/^## / { is_own = $0 == title; next } is_own' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" >notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md release/*
