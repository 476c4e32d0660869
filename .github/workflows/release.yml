# A tag such as v1.2.3 publishes the archives, the image and the chart. See CONTRIBUTING.md.
# A run that is started by hand is a rehearsal, even on a tag: it builds them and publishes nothing.
name: release
on:
  push: { tags: ["v[0-9]*"] }
  workflow_dispatch:
permissions:
  contents: read
defaults:
  run: { shell: bash }

jobs:
  version:
    runs-on: ubuntu-24.04
    outputs:
      version: ${{ steps.names.outputs.version }}
      image: ${{ steps.names.outputs.image }}
    steps:
      - uses: actions/checkout@v7
      - if: github.event_name == 'push'
        run: deploy/prepare-release unpublished
      - id: names
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
        run: |
          version=$(deploy/prepare-release version "$TAG")
          echo "version=$version" >>"$GITHUB_OUTPUT"
          echo "image=ghcr.io/${GITHUB_REPOSITORY,,}" >>"$GITHUB_OUTPUT"

  test:
    needs: version
    uses: ./.github/workflows/test.yml
    with: { full: true }

  crate:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install
      - run: tests/setup build
      - run: cargo package --locked --all-features

  chart-and-notes:
    needs: version
    runs-on: ubuntu-24.04
    env:
      IMAGE: ${{ needs.version.outputs.image }}
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v7
      - run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          deploy/prepare-release chart "$VERSION" "$IMAGE"
          deploy/prepare-release notes "$VERSION" "$IMAGE" "$url" >notes.md
      - uses: actions/upload-artifact@v7
        with:
          name: chart-and-notes
          path: |
            inboxd-*.tgz
            notes.md

  archive:
    needs: version
    strategy:
      matrix:
        include:
          # With musl the program is static, and runs on every distribution.
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-musl }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-musl }
          - { runner: macos-15, target: aarch64-apple-darwin }
          - { runner: macos-15-intel, target: x86_64-apple-darwin }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v7
      - if: runner.os == 'Linux'
        run: |
          sudo apt-get update
          sudo apt-get install --yes musl-tools man-db postgresql
      - run: rustup toolchain install && rustup target add "$TARGET"
      - run: deploy/release --target "$TARGET"
      - if: runner.os == 'Linux'
        run: INBOXD_TEST_ARCHIVES=$PWD/target/dist tests/deployments/run archive
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/dist/*
          if-no-files-found: error

  image:
    needs: [version, test, crate, chart-and-notes, archive]
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    permissions: { contents: read, packages: write }
    env:
      TAG: ${{ needs.version.outputs.image }}:${{ needs.version.outputs.version }}
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
      - run: |
          docker build --file deploy/Dockerfile --tag "$TAG-$ARCH" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm "$TAG-$ARCH" --version
      - name: The image has its licences
        run: |
          docker cp "$(docker create "$TAG-$ARCH"):/usr/share/doc/inboxd" licences
          cmp LICENSE-APACHE licences/LICENSE-APACHE
          cmp LICENSE-MIT licences/LICENSE-MIT
          grep --quiet "Tokio Contributors" licences/LICENSE-THIRD-PARTY
      - if: github.event_name == 'push'
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$TAG-$ARCH"

  publish:
    if: github.event_name == 'push'
    needs: [version, image]
    runs-on: ubuntu-24.04
    permissions: { contents: write, packages: write }
    env:
      GH_TOKEN: ${{ github.token }}
      IMAGE: ${{ needs.version.outputs.image }}
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with: { path: dist, merge-multiple: true }
      - name: One image for both architectures
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker buildx imagetools create --tag "$IMAGE:$VERSION" "$IMAGE:$VERSION"-{amd64,arm64}
      - name: The chart, with that image
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "dist/inboxd-$VERSION.tgz" "oci://${IMAGE%/*}/charts"
      - name: The archives, with the release notes
        run: |
          flags=(--verify-tag --title "inboxd $VERSION" --notes-file dist/notes.md)
          if [[ $VERSION == *-* ]]; then flags+=(--prerelease); fi
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" dist/*.tar.gz*
