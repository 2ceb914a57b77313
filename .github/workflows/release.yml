# Publishes packages, an image and the Helm chart for a tag such as v0.5.0.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  test:
    uses: ./.github/workflows/test.yml

  packages:
    needs: test
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
      - name: Build packages
        # In the container, Git doesn't read the checkout, as it belongs to another user.
        run: |
          docker run --rm --env BUILT_FROM_COMMIT="$(git rev-parse HEAD)" --volume "$PWD:/troop" --workdir /troop rust:1.95-bookworm \
            sh -c 'rustup component add llvm-tools && ./release'
      - name: Send requests through the program and its image
        run: |
          tar -C "$RUNNER_TEMP" -xzf target/packages/troop-*.tar.gz bin/troop
          tests/compose/run.sh "$RUNNER_TEMP/bin/troop"
      - name: Install the Debian package
        run: |
          docker run --rm --volume "$PWD/target/packages:/packages:ro" debian:12-slim \
            sh -c 'apt-get update && apt-get install -y /packages/*.deb && kong start && kong health && kong stop'
      - name: Log in to the registry
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Build and push the image
        run: |
          ./release --image "$IMAGE:${GITHUB_REF_NAME#v}-${{ matrix.architecture }}"
          docker push "$IMAGE:${GITHUB_REF_NAME#v}-${{ matrix.architecture }}"
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.architecture }}
          path: target/packages/troop*

  publish:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v4
        with:
          path: packages
          merge-multiple: true
      - name: Log in to the registry
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$TOKEN"
        env:
          TOKEN: ${{ github.token }}
      - name: Combine the images
        run: |
          version=${GITHUB_REF_NAME#v}
          docker buildx imagetools create --tag "$IMAGE:$version" --tag "$IMAGE:latest" \
            "$IMAGE:$version-amd64" "$IMAGE:$version-arm64"
      - name: Publish the Helm chart
        run: |
          version=${GITHUB_REF_NAME#v}
          sed -i "s|^  repository: troop$|  repository: $IMAGE|" deploy/helm/values.yaml
          helm package deploy/helm --version "$version" --app-version "$version"
          helm push "kong-$version.tgz" "oci://ghcr.io/$GITHUB_REPOSITORY_OWNER/charts"
      - name: Publish the packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cd packages
          sha256sum -- * > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes -- *
