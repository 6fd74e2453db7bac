# Keep our trap from changing the status of a bare `exit` or `return`. This is a part of watch.bash.
#
# In a trap, these commands use the status that bash saved when the latest trap began (see trap_exits.bash). Outside of
# traps they are harmless, so we look for the code that traps can reach. If an EXIT trap has such a command, it starts by
# removing our trap. A signal could arrive while our trap runs, so that does not help the other traps.

max_parses=20

# A word with a slash is no function.
computes_command="($command_start|trap$blank(--$blank)?[\"']?)(eval$blank|\"?[\\]?[\$][^/[:space:]]*[[:space:];])"
computes_command+="|$sources|[\"'](source|[.])$blank"
defines_function="(function$blank([^[:space:]();&|]+)|([^[:space:]();&|=\$]+)[[:blank:]]*[(][[:blank:]]*[)])"
# These could bypass or notice a function named `trap`, or the commands that it adds.
sees_trap_function="(builtin|command|type)$blank($rest$blank)?trap|(declare|typeset|unset)$blank-[a-z]*[fF]|compgen"
sees_trap_function+="|posix|POSIXLY_CORRECT|BASH_XTRACEFD"

# Add the function whose definition starts the text $1 to `handlers`. Only bash's parser knows where it ends.
add_function() {
    local input=$1 body=
    while [[ $input == *'}'* ]] && ((++parses <= max_parses)); do
        # A brace that closes a block follows a separator.
        [[ $input =~ [$newline\;\&][[:blank:]]*[}] ]] || return
        body+=${input%%"$BASH_REMATCH"*}$BASH_REMATCH
        input=${1:${#body}}
        if BASH_ENV= "$BASH" -n -O extglob <<< "$body"; then
            handlers+=$body$newline
            return
        fi
    done
    return 1
}

# Set `handlers` to the actions of the traps and the functions that they may call. Fail if there may be more.
find_handlers() {
    local input each index lines line_numbers=() starts=() names=() parses=0 has_grown=yes IFS=$newline
    handlers=$newline$actions
    set -f
    # A search of the whole text for each definition would take quadratic time.
    lines=($code)
    for index in "${!lines[@]}"; do
        input=${lines[index]}
        while [[ ($input == *'('*')'* || $input == *function*) && $input =~ $defines_function ]]; do
            input=${input#*"$BASH_REMATCH"}
            names+=("${BASH_REMATCH[2]}${BASH_REMATCH[3]}") starts+=("$BASH_REMATCH$input") line_numbers+=("$index")
        done
    done
    while [[ $has_grown ]]; do
        has_grown=
        for index in "${!names[@]}"; do
            [[ $handlers == *[![:alnum:]_]"${names[index]}"[![:alnum:]_]* ]] || continue
            add_function "${starts[index]}$newline${lines[*]:line_numbers[index]+1}" || return
            unset "names[index]"
            has_grown=yes
        done
    done
    for each in $function_names; do
        [[ $handlers == *[![:alnum:]_]"$each"[![:alnum:]_]* ]] && return 1
    done
    ! [[ $handlers =~ $computes_command ]]
}

# Fail if our trap could change the status of a bare `exit` or `return`. May set `skips_exit_trap` to prevent that.
protect_bare_exits() {
    local handlers
    [[ $code =~ $omits_status ]] || return 0
    find_handlers && ! [[ $handlers =~ $omits_status ]] && return
    [[ $BASH_XTRACEFD || $code =~ $handles_signal|$sees_trap_function || $handlers =~ PIPESTATUS|[\$]_[^[:alnum:]_] ]] &&
        return 1
    skips_exit_trap=yes
}

# Print a replacement for `trap`, whose actions first remove our trap. The subshell restores $?.
print_trap_function() {
    local prefix='{ builtin eval "builtin trap - ERR; (builtin exit $?) && builtin :" && builtin :; } 2>/dev/null; '
    printf 'trap() { {
        [[ ${1-} != -- ]] || builtin shift
        [[ $# -lt 2 || $1 != [!-]* ]] || builtin set -- %q"$1" "${@:2}"
        builtin trap "$@"
    } 2>/dev/null; }\n' "$prefix"
}
