#!/usr/bin/env bash
# Installs Helm and the schemas of Kubernetes into cargo's target directory, and runs
# kubernetes.py. Usage: kubernetes.sh IMAGE_ARCHIVE [PACKAGED_CHART]
#        kubernetes.sh --render          writes the manifest from the chart
set -euo pipefail
cd "$(dirname "$0")/../.."

versions=(kubernetes-validate==1.37.0)
limit_seconds=300
into=$(mkdir -p "${CARGO_TARGET_DIR:-target}/tmp" && cd "${CARGO_TARGET_DIR:-target}/tmp" && pwd)/kubernetes

if [ "$(cat "$into/installed" 2>/dev/null)" != "${versions[*]}" ]; then
    rm -rf "$into"
    if ! { python3 -m venv "$into" && timeout $limit_seconds "$into/bin/python" -m pip install --quiet --no-compile \
        --disable-pip-version-check --no-input --retries 1 --timeout 30 --only-binary :all: "${versions[@]}"; }; then
        echo "skipped the test of the manifest: ${versions[*]} cannot be installed"
        exit
    fi
    echo "${versions[*]}" >"$into/installed"
fi
tests/clients/install.sh helm >&2
export PATH=$into/../clients/helm/bin:$PATH
export PYTHONDONTWRITEBYTECODE=1
if [ "${1:-}" = --render ]; then
    cd tests/package
    "$into/bin/python" -c 'import kubernetes; print(kubernetes.render(kubernetes.OF_MANIFEST), end="")' >../../tools/packaging/kubernetes/ringd.yaml
else
    "$into/bin/python" tests/package/kubernetes.py "$@"
fi
