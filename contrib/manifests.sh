#!/usr/bin/env bash
# Generates kubernetes.yml and kubernetes-backup.yml from the chart. The comment at the top of each manifest stays.
# Needs helm.
set -euo pipefail
cd "$(dirname "$0")"

generate() {
    local comment objects version
    comment=$(sed '/^---$/,$d' "$1")
    version=$(sed -n 's/^appVersion: //p' helm/Chart.yaml)
    objects=$(helm template quorate helm --namespace quorate --kube-version 1.31 --show-only "templates/$2" \
        --set "image=registry.example.com/quorate:$version,clusterId=kubernetes,global.quorateManifests=true" \
        --set tls.secret=quorate-certificates,backup.enabled=true | sed '/^# Source: /d; /^ *$/d')
    printf '%s\n%s\n' "$comment" "$objects" >"$1"
}

generate kubernetes.yml nodes.yaml
generate kubernetes-backup.yml backup.yaml
