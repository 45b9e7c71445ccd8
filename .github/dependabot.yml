# One pull request a month for each entry. Exact pins, and the oldest versions that we support, are changed by hand.
version: 2

updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: monthly
    # Cargo.toml stays as it is, with its exact pins.
    versioning-strategy: lockfile-only
    allow:
      - dependency-type: all
    ignore:
      # Only the lock file pins it: later versions bring twenty crates of ICU4X.
      - dependency-name: idna_adapter
      - dependency-name: openraft*
      - dependency-name: sled
    groups:
      cargo:
        patterns: ["*"]

  - package-ecosystem: npm
    directory: /clients/ts
    schedule:
      interval: monthly
    # The range of the peer dependency `react` stays, since it allows every new version.
    versioning-strategy: increase-if-necessary
    # The manifest at the root pins these, and must agree with this folder's lock file.
    ignore:
      - dependency-name: "@types/node"
      - dependency-name: "@types/react"
      - dependency-name: csstype
      - dependency-name: typescript
      - dependency-name: undici-types
    groups:
      client-ts:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: /clients/python
    schedule:
      interval: monthly
    # This updates the versions that the tests use. The minimums in pyproject.toml stay, since they allow those versions.
    versioning-strategy: increase-if-necessary
    groups:
      client-py:
        patterns: ["*"]

  - package-ecosystem: gomod
    directories: [/clients/go, /clients/go/tools, /bench/clients/go]
    schedule:
      interval: monthly
    groups:
      client-go:
        patterns: ["*"]

  - package-ecosystem: docker
    directory: /deploy/docker
    schedule:
      interval: monthly
    # The image is built with the minimum Rust version.
    ignore:
      - dependency-name: rust
    groups:
      image:
        patterns: ["*"]

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/*]
    schedule:
      interval: monthly
    groups:
      workflows:
        patterns: ["*"]
