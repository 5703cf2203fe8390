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
  # The other jobs take hours, so whatever would stop the publication is checked first.
  settings:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
      packages: read
    outputs:
      version: ${{ steps.version.outputs.version }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: version
        name: Check that the tag names the version
        run: |
          version=${GITHUB_REF_NAME#v}
          # pip would spell any other version differently in the wheel's name.
          if [[ ! $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but a release's tag has three numbers and no suffix, such as v1.2.3"
            exit 1
          fi
          require() {
            if ! grep -q -x -F "$2" "$1"; then
              echo "::error::the tag is $GITHUB_REF_NAME, but $1 lacks the line $2"
              exit 1
            fi
          }
          require Cargo.toml "version = \"$version\""
          require client/python/src/kvnode/__init__.py "__version__ = \"$version\""
          require deploy/helm/kvnode/Chart.yaml "version: $version"
          require deploy/helm/kvnode/Chart.yaml "appVersion: $version"
          echo "version=$version" >>"$GITHUB_OUTPUT"
      - name: Check the login at the registry
        env:
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
          TOKEN: ${{ github.token }}
        run: |
          if [[ ! $REGISTRY =~ ^[a-z0-9.:-]+$ ]]; then
            echo "::error::set the repository variable IMAGE_REGISTRY to the host of GitHub's container registry, without a scheme or a path"
            exit 1
          fi
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      - name: Check that the release is not published yet
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          published=$(gh release list --exclude-drafts --limit 1000 --json tagName --jq '.[].tagName')
          if grep -q -x -F "$GITHUB_REF_NAME" <<<"$published"; then
            echo "::error::$GITHUB_REF_NAME is already published; push only the tag, and leave the release to this workflow"
            exit 1
          fi

  check:
    needs: settings
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests need the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      # The tests create namespaces and containers, which needs root.
      - name: Run .ci/run
        run: sudo env "PATH=$PATH" "HOME=$HOME" .ci/run

  full:
    needs: settings
    uses: ./.github/workflows/full.yml

  build:
    needs: [settings, check, full]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    env:
      VERSION: ${{ needs.settings.outputs.version }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # What is shipped is built without a cache.
      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --component llvm-tools
          rustup default 1.100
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
    needs: [settings, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.settings.outputs.version }}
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
          cp LICENSE client/python/
          python3 -m pip wheel --no-deps --wheel-dir target/packages ./client/python
          PYTHONPATH=target/packages/kvnode-$VERSION-py3-none-any.whl python3 -c 'import kvnode'
      # A published release may be immutable, and its watchers are notified at once.
      - name: Attach the files to a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          cd target/packages
          sha256sum kvnode* >SHA256SUMS
          gh release view "$GITHUB_REF_NAME" >/dev/null ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "kvnode $VERSION" --notes "CHANGELOG.md lists the changes."
          gh release upload "$GITHUB_REF_NAME" --clobber kvnode* SHA256SUMS
      - name: Publish one image for both architectures
        env:
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
          TOKEN: ${{ github.token }}
        run: |
          image=$REGISTRY/${GITHUB_REPOSITORY,,}:$VERSION
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for architecture in x86_64 aarch64; do
            docker load --input "target/packages/kvnode-$VERSION-image-$architecture.tar.gz"
            docker tag "kvnode:$VERSION" "$image-$architecture"
            docker push "$image-$architecture"
          done
          # From Docker 29 on, each of them is an index, which `docker manifest create` refuses.
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release edit "$GITHUB_REF_NAME" --draft=false
