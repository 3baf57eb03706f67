#!/usr/bin/env bash
# Installs the Python packages of the last commit as others would, each time into a new virtual environment outside the
# checkout, and runs the examples of the manual there. It needs git and maturin.
#
# Usage: tests/wheels.sh [DIRECTORY]. With a directory, it checks only the wheels in there. Otherwise it builds both
# wheels without optimization, and also installs the client from the source distribution and from a git URL.
set -euo pipefail
wheels=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."
root=$PWD
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR MATURIN_PEP517_ARGS='--profile quick' PIP_DISABLE_PIP_VERSION_CHECK=1
unset QUORATE_BINARY PYTHONPATH

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

check() {
    python3 -m venv --clear venv
    venv/bin/pip install --quiet --no-cache-dir "$1" "$wheels"/quorate_server-*.whl pytest pytest-timeout gunicorn
    test -s venv/share/doc/quorate/docs/healing.md
    venv/bin/pytest --quiet "$root/python/tests/test_manual.py"
}

if [[ -n $wheels ]]; then
    check "$wheels"/quorate-*.whl
    exit
fi
wheels=$dir/wheels
git clone --quiet "$root" source
python3 -m pip wheel --quiet --wheel-dir "$wheels" ./source ./source/python/server
(cd source && maturin sdist --out "$wheels")
rm -rf source
check "$wheels"/quorate-*.whl
check "$wheels"/quorate-*.tar.gz
check "git+file://$root@$(git -C "$root" rev-parse HEAD)"
