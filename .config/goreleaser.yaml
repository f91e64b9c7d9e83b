# The release archives. "Releasing" in CONTRIBUTING.md says how to build them.
version: 2
project_name: trialnet
dist: target/dist

before:
  hooks:
    - ci/release/extra-files.sh target/release-files

builds:
  - id: linux
    builder: rust
    targets: [x86_64-unknown-linux-musl, aarch64-unknown-linux-musl]
    flags: [--release, --locked, --package=trialnet]
  - id: macos
    builder: rust
    # Linking needs Apple's SDK.
    skip: '{{ ne .Runtime.Goos "darwin" }}'
    command: build
    targets: [x86_64-apple-darwin, aarch64-apple-darwin]
    flags: [--release, --locked, --package=trialnet]

archives:
  - name_template: "trialnet-{{ .Os }}-{{ .Arch }}"
    wrap_in_directory: trialnet
    files:
      - { src: target/release-files/trialnet-agent-*, strip_parent: true }
      - { src: target/release-files/completions/*, dst: completions }
      - { src: target/release-files/man1/*, dst: man/man1 }
      - LICENSE
      - README.md
      - CHANGELOG.md
      - docs
      - scenarios
      # The examples and the book refer to these.
      - fixtures/*.schema.json
      - fixtures/scenarios
      - CONTRIBUTING.md
      - src/ARCHITECTURE.md
      - src/chains/**/definition.toml

checksum:
  name_template: checksums.txt

changelog:
  disable: true

release:
  draft: true
