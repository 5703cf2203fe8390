name: Set up
description: Installs Rust and micromamba, and restores the build cache that the gate saves.

outputs:
  cache-hit:
    description: Whether the cache was made for the present dependencies
    value: ${{ steps.cache.outputs.cache-hit }}
  cache-key:
    description: The key under which to save the cache
    value: ${{ steps.cache.outputs.cache-primary-key }}

runs:
  using: composite
  steps:
    # The scripts in .ci install their tools from conda-forge with micromamba.
    - uses: mamba-org/setup-micromamba@v2
    - name: Install Rust
      shell: bash
      run: |
        rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt
        rustup default 1.100
    # The scripts run as root, in a checkout that belongs to the runner's user.
    - name: Trust the checkout
      shell: bash
      run: git config --global --add safe.directory "$PWD"
    - name: List the cached directories
      shell: bash
      run: |
        cat >>"$GITHUB_ENV" <<'END'
        CACHE_PATHS<<PATHS
        ~/.cargo/registry
        target/debug
        target/release
        target/x86_64-unknown-linux-gnu
        target/previous
        PATHS
        END
    - id: cache
      uses: actions/cache/restore@v4
      with:
        path: ${{ env.CACHE_PATHS }}
        key: build-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'tests/build-previous', 'tests/releases', '.github/actions/setup/action.yml') }}
        restore-keys: build-
