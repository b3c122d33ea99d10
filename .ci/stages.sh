# Sourced by .ci/run: runs stages, stops at the first one that fails, and always ends with the real results.
set -euo pipefail

logs=$PWD/build/ci
rm -rf "$logs"
mkdir -p "$logs"
# One line for each result, "OUTCOME NAME". tools/run_tests.py adds those of the Python tests.
export AIOREDLOCK_TEST_LEDGER=$logs/results
: >"$AIOREDLOCK_TEST_LEDGER"
current=

record()
{
    echo "$*" >>"$AIOREDLOCK_TEST_LEDGER"
}

# stage NAME COMMAND...: runs the command, keeps its output, and prints how long it took.
stage()
{
    local began=$SECONDS
    current=$1
    shift
    echo "=== $current"
    record stage "$current"
    "$@" 2>&1 </dev/null | tee "$logs/${current//[ \/]/-}.log"
    echo "--- $current: $((SECONDS - began)) s"
    current=
}

# skip_stage NAME REASON
skip_stage()
{
    record omitted "$1: $2"
}

# A run that fails without a failed Python test (in C, in the linter, by a signal) counts as one failure.
summarize()
{
    local status=$?
    echo "=== summary after $SECONDS s"
    awk -v status="$status" -v current="${current:-between stages}" '
        { count[$1]++; name = substr($0, length($1) + 2) }
        $1 == "stage" { stage = name }
        $1 == "rerun" || $1 == "failed" { print toupper($1) ": " name " (" stage ")" }
        $1 == "omitted" { print "SKIPPED STAGE: " name }
        END {
            if (status) print "FAILED STAGE: " current " (exit status " status "); later stages did not run"
            else if (!count["passed"]) print "FAILED: no test passed"
            failed = count["failed"] ? count["failed"] : (status || !count["passed"])
            printf "%d passed, %d failed, %d skipped\n", count["passed"], failed, count["skipped"]
            exit (failed > 0)
        }' "$AIOREDLOCK_TEST_LEDGER" || exit 1
}

trap summarize EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM
