# shellcheck shell=bash
# Runs steps one after the other or side by side, and ends with a report.

. tests/runner/left-out.sh

export RESULTS=$TMPDIR/results
mkdir "$RESULTS"
touch "$RESULTS"/{steps,left-out}

# step NAME PROGRAM [ARGUMENT...]
# Runs a program, and records its time and exit status for the report. Status 77 means that it can't run here.
step() {
    local status=0 times
    printf '\n== %s\n' "$1"

    # The substitution is a shell of its own, so the processor time of other steps isn't counted.
    { times=$(TIMEFORMAT='%0R %0U %0S'; { time "${@:2}" >&3 2>&3 3>&-; } 2>&1) || status=$?; } 3>&1
    # If a signal has ended the program, the shell's message about that comes before the times.
    echo "$status ${times##*$'\n'} $1" >> "$RESULTS/steps"
    return "$status"
}

# Runs a step whose failure doesn't keep the following ones from running. The report fails for it.
check() { step "$@" || true; }

# check_with "NEED..." NAME PROGRAM [ARGUMENT...]: like `check`, but leaves the step out if its needs can't be met.
check_with() { is_left_out "$2" "$1" || check "${@:2}"; }

# Runs a program on the processor time that other steps leave. If the kernel shares the processor between
# sessions, `nice` alone only has an effect within a session, so the program gets a session with a low priority.
in_idle_time() {
    setsid --wait sh -c '{ echo 19 > /proc/self/autogroup; } 2> /dev/null; exec nice -n 19 "$@"' - "$@"
}

declare -A running

# Starts a function in the background. Job control keeps the shell from making it ignore SIGINT, which tests send.
start() {
    set -m
    "$1" < /dev/null > "$RESULTS/$1.log" 2>&1 &
    set +m
    running[$1]=$!
}

# Waits for a function that `start` has started, shows its output, and has its exit status.
await() {
    local status=0
    wait "${running[$1]}" || status=$?
    cat "$RESULTS/$1.log"
    return "$status"
}

finish() {
    local status=$?

    # Without Python, the installation has failed and said why.
    if [[ -x $TOOLS/conda/bin/python3 || -x $TOOLS/substitutes/python3 ]]; then
        python3 tests/runner/report.py "$RESULTS" "$SECONDS" || status=1
    fi
    exit "$status"
}
trap finish EXIT
