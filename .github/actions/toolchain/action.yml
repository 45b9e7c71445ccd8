name: Toolchain
description: Adds the tools that `make setup` expects to Rust's Debian image, and caches the dependencies.

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-python@v5
      with:
        python-version: "3.15"
    - uses: actions/setup-go@v5
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v2
    - shell: bash
      run: |
        rustup component add clippy rustfmt
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
    # Each job has a cache of its own, with the downloaded and the compiled crates.
    - uses: Swatinem/rust-cache@v2
    - uses: actions/cache@v4
      with:
        path: |
          ~/.npm
          ~/.cache/pip
          ~/.cache/go-build
          ~/go/pkg/mod
        key: packages-${{ github.job }}-${{ hashFiles('**/package-lock.json', '**/requirements.txt', '**/go.sum') }}
        restore-keys: packages-${{ github.job }}-
