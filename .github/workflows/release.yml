name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  TAG: ${{ github.ref_name }}
  OVERLAY_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
jobs:
  macos:
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v5
      - run: make release
      - uses: actions/upload-artifact@v4
        with: {name: macos, path: target/release-page}
  linux:
    needs: macos
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/download-artifact@v5
        with: {name: macos, path: target/release-page}
      # The name of an image has no capital letters.
      - run: make release OVERLAY_RELEASE_IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}/overlayd:${TAG#v}"
      # The image comes first, so that no published manifest names one that is missing.
      - run: |
          podman login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          packaging/push-image target/release-page
        env:
          GH_TOKEN: ${{ github.token }}
      - run: |
          gh release create "$TAG" --verify-tag --notes-file - target/release-page/* <<END
          Install \`overlayctl\` on Linux or macOS. It fetches the servers' packages by itself.

              curl -fsSL $OVERLAY_RELEASE_URL/install.sh | sh

          [The changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$TAG/CHANGELOG.md) says what is new, and what to do before an upgrade.
          END
        env:
          GH_TOKEN: ${{ github.token }}
