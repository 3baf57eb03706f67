# Publishes the packages and the container image of a tag such as v1.2.3.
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
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: |
          rustup toolchain install
          id=$(cargo pkgid --locked --package quorate)
          if [[ $GITHUB_REF_NAME != "v${id##*[#@]}" ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has the version ${id##*[#@]}."
            exit 1
          fi

  checks:
    needs: version
    uses: ./.github/workflows/ci.yml
    with:
      steps: default release buckets containers seeds

  # Without a cache, so that a release is made only from its sources.
  build:
    needs: version
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, architecture: amd64 }
          - { runner: ubuntu-24.04-arm, architecture: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Install the toolchain that rust-toolchain.toml names
        run: rustup toolchain install
      - name: Get the C library and its source, which the LGPL requires beside a static program
        run: |
          sudo apt-get update -qq
          sudo apt-get install -qq libc6-dev
          apt-get download "glibc-source=$(dpkg-query --show --showformat '${Version}' libc6-dev)"
          mkdir -p out/assets
          mv glibc-source_*.deb "out/assets/glibc-source-for-$(uname -m).deb"
      - name: Make and check the package
        run: |
          package=$(contrib/package.sh --output out/assets)
          sudo tests/package.sh "$package"
      - name: Make and check the image, with the program of the package
        run: |
          mkdir out/unpacked
          tar -xzf out/assets/quorate-*.tar.gz -C out/unpacked --strip-components 1
          docker build --file contrib/Containerfile --build-context program=out/unpacked --tag "quorate:$ARCHITECTURE" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm --volume "$PWD/tests:/tests:ro" --entrypoint bash "quorate:$ARCHITECTURE" \
            /tests/smoke.sh /usr/local/bin/quorate localhost
          docker save --output "out/image-$ARCHITECTURE.tar" "quorate:$ARCHITECTURE"
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: ${{ matrix.architecture }}
          path: |
            out/assets
            out/image-*.tar
          if-no-files-found: error
          retention-days: 7

  wheels:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Install the toolchain, and maturin with zig, which links against an old C library
        run: |
          rustup toolchain install
          python3 -m venv "$RUNNER_TEMP/venv"
          "$RUNNER_TEMP/venv/bin/pip" install 'maturin[zig]==1.17.3'
          echo "$RUNNER_TEMP/venv/bin" >>"$GITHUB_PATH"
      - name: Make and check the wheels
        run: |
          options=(--locked --profile dist --zig --compatibility manylinux_2_28 --out "$PWD/out/assets")
          maturin build "${options[@]}"
          (cd python/server && maturin build "${options[@]}")
          tests/wheels.sh out/assets
      - name: Make the source distribution
        if: runner.arch == 'X64'
        run: maturin sdist --out out/assets
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: wheels-${{ runner.arch }}
          path: out
          if-no-files-found: error
          retention-days: 7

  # The only job that may write. It runs no code of the project or of its dependencies.
  publish:
    needs: [checks, build, wheels]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          merge-multiple: true
      - name: Push the image, and attach the packages to a release
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login "${image%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load --input "image-$architecture.tar"
            docker tag "quorate:$architecture" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          gh release create "$GITHUB_REF_NAME" assets/* --verify-tag --title "Quorate ${GITHUB_REF_NAME#v}" \
            --notes "CHANGELOG.md in the packages lists the changes. The container image is \`$image\`."
