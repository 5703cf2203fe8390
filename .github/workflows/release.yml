name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

defaults:
  run:
    shell: bash

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # What is shipped is built without a cache.
      - name: Install Rust
        run: |
          rustup toolchain install 1.95 --profile minimal
          rustup default 1.95
      - name: Check that the tag names the version
        run: |
          version=$(cargo metadata --no-deps --format-version 1 | jq --raw-output '.packages[] | select(.name == "kvnode") | .version')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has the version $version"
            exit 1
          fi
          echo "VERSION=$version" >>"$GITHUB_ENV"
      - name: Build the archive and the Debian package
        run: cargo xtask packages
      - name: Build the image
        run: |
          cargo xtask image "kvnode:$VERSION"
          docker run --rm "kvnode:$VERSION" version
          docker save "kvnode:$VERSION" | gzip >"target/packages/kvnode-$VERSION-image-$(uname -m).tar.gz"
      - name: Attach them to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cd target/packages
          sha256sum kvnode* >SHA256SUMS
          gh release view "$GITHUB_REF_NAME" >/dev/null ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --title "kvnode $VERSION" --notes "CHANGELOG.md lists the changes."
          gh release upload "$GITHUB_REF_NAME" --clobber kvnode* SHA256SUMS
