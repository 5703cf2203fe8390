name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      matrix:
        script: [.ci/run, .ci/full semver advisories]
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests and the check of the client's API need the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The tests create namespaces and containers, which needs root.
      - name: Run ${{ matrix.script }}
        run: sudo env "PATH=$PATH" "HOME=$HOME" ${{ matrix.script }}

  build:
    needs: check
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # What is shipped is built without a cache.
      - name: Install Rust
        run: |
          rustup toolchain install 1.95 --profile minimal --component llvm-tools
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
          docker save "kvnode:$VERSION" | gzip >"target/packages/kvnode-$VERSION-image-$(uname -m).tar.gz"
      - name: Start the packages and the image
        run: sudo .ci/start-packages target/packages "kvnode:$VERSION"
      # The symbols of x86-64 keep their released name.
      - name: Name the symbols after the architecture
        if: runner.arch != 'X64'
        run: mv target/packages/kvnode.debug "target/packages/kvnode-$(uname -m).debug"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/packages/kvnode*
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: target/packages
          merge-multiple: true
      - name: Build the Python wheel, and check its version
        run: |
          echo "VERSION=${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
          cp LICENSE client/python/
          python3 -m pip wheel --no-deps --wheel-dir target/packages ./client/python
          PYTHONPATH=target/packages/kvnode-${GITHUB_REF_NAME#v}-py3-none-any.whl python3 -c 'import kvnode'
      - name: Publish one image for both architectures
        env:
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
          TOKEN: ${{ github.token }}
        run: |
          image=${REGISTRY:?set the repository variable IMAGE_REGISTRY}/${GITHUB_REPOSITORY,,}:$VERSION
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for architecture in x86_64 aarch64; do
            docker load --input "target/packages/kvnode-$VERSION-image-$architecture.tar.gz"
            docker tag "kvnode:$VERSION" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker manifest create "$image" "$image-x86_64" "$image-aarch64"
          docker manifest push "$image"
      - name: Attach the files to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cd target/packages
          sha256sum kvnode* >SHA256SUMS
          gh release view "$GITHUB_REF_NAME" >/dev/null ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --title "kvnode $VERSION" --notes "CHANGELOG.md lists the changes."
          gh release upload "$GITHUB_REF_NAME" --clobber kvnode* SHA256SUMS
