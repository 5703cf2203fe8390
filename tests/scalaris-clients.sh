#!/usr/bin/env bash
# Runs the test suites of Scalaris' own Python, Ruby and C++ clients, as they are in a checkout of Scalaris, against a
# lone node and against every node of a ring of three on loopback. Ends with 0 if all passed.
#
#   tests/scalaris-clients.sh CHECKOUT [PROGRAM]      PROGRAM is target/release/kvnode if not given
#
# Needs python3 with 2to3, ruby with test-unit, g++, and boost (test, system) with headers; what is
# missing is skipped by name. Nothing of the checkout is changed.
set -euo pipefail
[ $# -ge 1 ] && [ -d "$1/python-api" ] || { sed -n 2,8p "$0"; exit 2; }
checkout=$(readlink -f "$1")
program=$(readlink -f "${2:-$(dirname "$0")/../target/release/kvnode}")
work=$(mktemp -d) nodes=() failed=0
stop() {
  [ ${#nodes[@]} = 0 ] || kill "${nodes[@]}" 2>/dev/null || true
  [ ${#nodes[@]} = 0 ] || wait "${nodes[@]}" 2>/dev/null || true
  nodes=()
}
trap 'stop; rm -rf "$work"' EXIT

node() { # node NUMBER: it joins the first, or is the first
  "$program" --listen "127.60.0.$1" --join 127.60.0.1 --http-listen "127.0.0.1:810$1" >"$work/node$1" 2>&1 &
  nodes+=($!)
  for _ in $(seq 200); do
    "$program" healthcheck --endpoint "127.0.0.1:810$1" >/dev/null 2>&1 && return
    sleep 0.1
  done
  echo "node $1 is not ready:"
  tail -n 5 "$work/node$1"
  exit 1
}

suite() { # suite TITLE PATTERN COMMAND...: what it prints must have the pattern, so that an empty suite does not pass
  local title=$1 pattern=$2
  shift 2
  if timeout 300 "$@" >"$work/out" 2>&1 && grep -qE "$pattern" "$work/out"; then
    echo "passed   $title: $(grep -E "$pattern" "$work/out" | head -n 1 | xargs)"
  else
    failed=$((failed + 1))
    echo "FAILED   $title"
    tail -n 40 "$work/out"
  fi
}

suites() { # suites WHERE NUMBER
  export SCALARIS_JSON_URL=http://127.0.0.1:810$2 SCALARIS_UNITTEST_YAWS_PORT=810$2
  [ -z "$python" ] || suite "$1, Python" '^Ran [1-9][0-9]* tests' python3 "$work/python/scalaris_test.py"
  [ -z "$ruby" ] || suite "$1, Ruby" '^[1-9][0-9]* tests.* 0 failures, 0 errors' \
    ruby -W0 -KU -r "$work/old.rb" "$checkout/ruby-api/scalaris_test.rb"
  [ -z "$cpp" ] || suite "$1, C++" '[1-9][0-9]* test cases out of [0-9]+ passed' "$work/cpp" --report_level=detailed
}

python='' ruby='' cpp=''
if python3 -c 'import lib2to3' 2>/dev/null; then
  mkdir "$work/python"
  cp "$checkout"/python-api/scalaris*.py "$work/python"
  python3 -W ignore -m lib2to3 -w -n "$work/python" >/dev/null 2>&1
  python=yes
else
  echo "skipped: the Python client, which python3 converts with lib2to3 (in Python until 3.12)"
fi
if ruby -rtest/unit -e 'exit!(true)' 2>/dev/null; then
  # The client calls what Ruby 3 has no more.
  echo 'require "uri"; URI.define_singleton_method(:encode) { |t| URI::DEFAULT_PARSER.escape(t) } unless URI.respond_to?(:encode)' \
    >"$work/old.rb"
  ruby=yes
else
  echo "skipped: the Ruby client: no ruby with test-unit"
fi
if (cd "$checkout/cpp-api" && g++ -std=c++14 -w -Iinclude -o "$work/cpp" \
  src/{connection,jsoncpp,tcp-connection,routing_table}.cpp test/{connection,keep_alive,rbr,routing_table,transaction_single_op}.cpp \
  -lboost_system -lboost_unit_test_framework -lpthread) >"$work/build" 2>&1; then
  cpp=yes
else
  echo "skipped: the C++ client, which does not build here: $(grep -m 1 -E 'error|not found' "$work/build" || true)"
fi
[ -n "$python$ruby$cpp" ] || exit 1

node 1
suites "a lone node" 1
node 2
node 3
for n in 1 2 3; do suites "a ring of three, node $n" "$n"; done
[ $failed = 0 ]
