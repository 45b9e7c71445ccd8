# Publishes the packages that packages.yml has built for a tag, as a release, an image and a Helm chart. It compiles nothing.
# The owner starts it by hand: see "A release" in deploy/README.md.
name: Publish
run-name: Publish ${{ inputs.tag }}

on:
  workflow_dispatch:
    inputs:
      tag:
        description: The tag to publish, such as v1.2.3
        type: string
        required: true

permissions: {}

# One run at a time, even for different tags, since each may move `latest`.
concurrency:
  group: publish
  cancel-in-progress: false

jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      actions: read # Downloads the artifact.
      contents: write # Creates the release.
      packages: write # Pushes the image and the chart.
    steps:
      # The scripts come from the branch that the workflow is started on, so a fix to them needs no new tag.
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          sparse-checkout: deploy/publish
      - name: Publish the release, the image and the chart
        shell: bash
        env:
          GH_TOKEN: ${{ github.token }}
          REGISTRY_AUTH_FILE: ${{ runner.temp }}/registry-auth.json
          # Helm reads the credentials that skopeo stores.
          HELM_REGISTRY_CONFIG: ${{ runner.temp }}/registry-auth.json
          # As a variable, the input is never interpreted by the shell.
          TAG: ${{ inputs.tag }}
        run: |
          skopeo login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          deploy/publish/release ghcr.io "$GITHUB_REPOSITORY" "$TAG"
