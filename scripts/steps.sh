# Sourced by scripts/lint, scripts/test and scripts/verify: runs named steps, times them and records failures.

venv="${PLAIT_VENV:-.venv}"
# Many container images set this. Each pytest worker would compile its plugins again.
unset PYTHONDONTWRITEBYTECODE
failed=()
skipped=()

step() { # step NAME COMMAND...
    local name="$1" from="$SECONDS" verdict="ok"
    shift
    printf '\n== %s\n' "$name"
    "$@" || if [ "$?" -eq 77 ]; then # the machine lacks something that the command needs
        verdict="SKIPPED"
        skipped+=("$name")
    else
        verdict="FAILED"
        failed+=("$name")
    fi
    printf -- '-- %s: %s (%d s)\n' "$name" "$verdict" "$((SECONDS - from))"
}

skip() { # skip NAME REASON
    skipped+=("$1")
    printf -- '\n-- %s: SKIPPED (%s)\n' "$1" "$2"
}

static_checks() {
    step "style (ruff check)" "$venv/bin/ruff" check .
    step "format (ruff format)" "$venv/bin/ruff" format --check .
    step "types (mypy --strict)" "$venv/bin/mypy"
    step "import layers (import-linter)" "$venv/bin/lint-imports" --no-cache --no-logo
}

parallel_tests() { # parallel_tests PYTEST_ARGUMENT...
    # Several workers per core, because integration tests spend much of their time waiting.
    local workers="$((${workers_per_core:-2} * $(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)))"
    "$venv/bin/python" -m pytest --workers "$((workers < 16 ? workers : 16))" --durations=15 -rfEs "$@"
}

finish() { # finish NAME: prints the summary and exits with 1 if any step failed
    if [ "${#failed[@]}" -gt 0 ]; then
        printf '\n%s: FAILED in %d s:' "$1" "$SECONDS"
        printf ' %s;' "${failed[@]}"
        printf '\n'
        exit 1
    fi
    if [ "${#skipped[@]}" -gt 0 ]; then
        printf '\n%s: nothing failed in %d s; SKIPPED: %s\n' "$1" "$SECONDS" "${skipped[*]}"
        return
    fi
    printf '\n%s: all passed in %d s\n' "$1" "$SECONDS"
}
