# shellcheck shell=bash
# Runs steps and reports their failures. Sourced by .ci/run.

scratch=$(mktemp -d) || exit 1
trap 'rm -rf "$scratch"' EXIT

# Usage: step TITLE COMMAND...
step() {
    local title=$1 started=$SECONDS result=ok journal
    shift
    journal=$(mktemp -p "$scratch")
    printf '\n==== %s ====\n' "$title"
    # Each step gets its own process group, so that it cannot leave processes behind.
    set -m
    ROTA_TEST_JOURNAL=$journal "$@" &
    set +m
    wait $! || result=FAILED
    kill -KILL -- "-$!" 2>/dev/null
    if [[ $result == FAILED ]]; then
        # One write, because steps may run concurrently.
        printf '%s\n' "$(echo "FAILED: $title" && failed_tests "$journal")" >>"$scratch/failed"
    fi
    printf -- '---- %s: %s (%d s)\n' "$result" "$title" $((SECONDS - started))
}

# Print the tests that failed, with their errors, or never finished, according to a journal from tests/support/journal.py.
failed_tests() {
    awk -F '\t' -v limit=30 '
        $1 == "started" { running[$2] }
        $1 == "finished" { delete running[$2] }
        $1 == "failed" && !($2 in failed) { failed[$2]; if (++count <= limit) print "    " $2 "\n        " $3 }
        END {
            if (count > limit) print "    and " count - limit " more"
            for (test in running) if (!(test in failed)) print "    " test " (did not finish)"
        }' "$1"
}

# Repeat the failures at the end of the log, and exit.
finish() {
    echo
    if [[ -e $scratch/failed ]]; then
        cat "$scratch/failed"
        exit 1
    fi
    echo "All steps passed."
    exit 0
}
