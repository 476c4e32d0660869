# shellcheck shell=bash disable=SC2034 # The scripts that source this file use its variables.
# What .ci/run and tests/all share: the tests that they divide between them, and the functions that
# run a part and summarise the results. Source it from the root of the project.

# Tests of other people's programs. They check recipes that rarely change, so CI leaves them out.
weekly_compatibility_tests=(
    orms:: packages:: debezium:: redis:: growth::
    http_checkers::no_request_causes_a_fault http_checkers::the_api_for_many_databases
    browser::the_password_prompt
)

# The slow tests that CI runs: those that come closest to the three promises. The others are weekly.
# These names do not affect the quick tests.
slow_tests_of_ci=(
    # A message is processed once.
    proof:: uniqueness::{absence,attachments,by_hand,forty_days,model}::
    # Inserts do not wait, and nothing is removed that should stay.
    guard::locks:: adopt::under_load::ordinary_tables operations::keeping_data::
    # The health status is true.
    health::alarms::
)

everything=(--locked --all-features)
export PATH=$PATH:/var/tmp/inboxd-tools/bin
# Everything is built once, and a panic names its line without debug information.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
# librdkafka optimises even a debug build, which takes several times as long. Unlike CFLAGS, this
# variable reaches only make, so cargo rebuilds nothing when it changes.
export GNUMAKEFLAGS='--eval=CFLAGS+=-O0\ -g0 --eval=CXXFLAGS+=-O0\ -g0'
# Many tests wait for a lock or a process, so twice as many threads as cores keep the cores busy.
export RUST_TEST_THREADS=$(($(nproc) * 2))

work=$(mktemp -d)
trap 'wait; rm -rf "$work"' EXIT
# The tests and the scripts add a line for whatever they leave out. .ci/run continues the list of
# tests/all.
export CASES_NOT_RUN=${CASES_NOT_RUN:-$work/not-run}
touch "$CASES_NOT_RUN"

part() {
    local start=$SECONDS
    printf '\n==== %s\n' "$1"
    "${@:2}"
    printf '%5d s  %s\n' $((SECONDS - start)) "$1${note:-}" >>"$work/summary"
}

not_run() {
    echo "NOT RUN  $1" >>"$CASES_NOT_RUN"
}

conda_part() {
    if command -v micromamba >/dev/null; then
        part "$@"
    else
        not_run "$1: install micromamba"
    fi
}

# Uses the CPU time that the next parts leave. `finish_background` shows the output and the result.
in_background() {
    note=", in the background" "$@" >"$work/background" 2>&1 &
}

finish_background() {
    local code=0
    wait $! || code=$?
    cat "$work/background"
    return $code
}

print_summary() {
    printf '\n%s\n%5d s  in all\n' "$(cat "$work/summary" <(sort -u "$CASES_NOT_RUN"))" "$SECONDS"
}

# From here on, every build also lints this crate.
lint_while_building() {
    export RUSTC_WORKSPACE_WRAPPER=$PWD/tests/clippy
}

# Runs the tests that a plain `cargo test` leaves out because they are slow, and that the arguments
# select.
slow_tests() {
    tests/selected "${everything[@]}" --lib --test behaviour -- --ignored "$@"
}

compatibility() {
    tests/selected "${everything[@]}" --test compatibility -- "$@"
}

# Runs the quick tests that need a server, or those that the further arguments select.
on_postgresql() {
    tests/on-postgresql "$1" "${everything[@]}" -- "${@:2}"
}

without_mount=()
if ! unshare --mount mount -t tmpfs tmpfs "$work" 2>/dev/null; then
    without_mount=(--skip a_full_disk_for_temporary_files)
    not_run "the cases with a real full disk: they need the privilege to mount a file system"
fi
