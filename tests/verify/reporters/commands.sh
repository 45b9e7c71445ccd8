# shellcheck shell=bash
# Sourced by `step`: makes commands of the records of failed tests.
#
# A record is a line with a test's name and then the arguments with which its suite runs only that test, separated by
# tabs. The reporters in this folder write them to the file FAILURES.

# commands STEP SEEDS reads records, and prints for each `STEP: NAME`, a tab, and a command to paste into a shell.
commands() {
  local name args word words
  while IFS=$'\t' read -r name args; do
    IFS=$'\t' read -ra args <<<"$args"
    words=()
    for word in "${args[@]}"; do words+=("$(quote_for_recipe "$word")"); done
    printf '%s: %s\tmake %s%s%s\n' "$1" "$name" "$1" "${words[*]:+ ARGS=$(quote "${words[*]}")}" "$2"
  done
}

# For the user's shell.
quote() { printf '%s' "${1@Q}"; }

# For make, and then the shell of its recipe.
quote_for_recipe() { sed -E '/[^[:alnum:]_.:=/-]/ { s/[\\"`$]/\\&/g; s/\$/$$/g; s/.*/"&"/ }' <<<"$1"; }
