# Let $SECONDS and $EPOCHSECONDS follow a virtual clock. This is a part of watch.bash.
#
# Each becomes a reference to an element of an array, whose subscript reads the time file (see readings.py in
# broker/clock/). So nothing runs unless the script uses the variable. A CHLD trap could update ordinary variables, but
# with one, bash 5.2 ends a script at a word with two command substitutions.

names_timer="[^[:alnum:]_](SECONDS|EPOCHSECONDS|EPOCHREALTIME)[^[:alnum:]_]"
timer="(EPOCH)?SECONDS"
# These would apply to the array.
changes_attribute="$command_start(export|readonly|unset|(declare|typeset)$blank-[[:alpha:]]*[prx][[:alpha:]]*)"
changes_attribute+="($blank[^[:space:];&|]+)*$blank$timer[^[:alnum:]_]|[^[:alnum:]_]$timer[+]="
# A loop would redirect the reference, and these options change how bash expands its subscript.
breaks_reference="$start(for|select)$blank$timer[^[:alnum:]_]|promptvars|(assoc|array)_expand_once"
in_arithmetic="[^[:alnum:]_\${]$timer([^[:alnum:]_=]|==)|[(][(][[:blank:]]*$timer"
outside_arithmetic="[\$][{]?#?$timer|[^[:alnum:]_]$timer[[:blank:]]*[-+]?=[^=]"

# Whether arithmetic can read a reference to an element. Before bash 5.1, it gets 0.
computes_with_references() {
    local elements=(1)
    local -n reference='elements[0]'
    ((reference))
}

# Print the commands that make the variable $1 show the time plus the offset $2. `kind` is an option of `declare`.
replace_timer() {
    local array=_flux_$1 now='${_flux_now@P}'
    # Scripts also use the name for a part of a time, such as 08. Arithmetic would end them at such a text.
    local value="\${$array%%[!-]*}10#0\${$array//[!0-9]/}"
    # The elements are the value, the value that we have last set, and the offset, which an assignment changes.
    local element="$array[$array[2]+=$value-$array[1],$array=$array[1]=$now+$array[2],0]"
    echo "builtin declare -a $array; $array=(0 0 $2); builtin unset $1"
    printf 'builtin declare %s %s=%q\n' "$kind" "$1" "$element"
}

# Print the commands that replace the variables, if the script at $1 with the text $2 names them. Record the result.
follow_clock() {
    local obstacle= kind=-n first=0
    [[ $time_file && $code$functions$newline =~ $names_timer ]] || return 0
    if [[ $code =~ $changes_attribute ]]; then
        obstacle='it exports, unsets or appends to the variable, or changes its attributes'
    elif [[ $code =~ $breaks_reference ]]; then
        obstacle='it makes it the variable of a loop, or sets an option that affects subscripts or prompts'
    elif [[ $code =~ $in_arithmetic ]] && ! computes_with_references; then
        # Arithmetic evaluates the text in an ordinary variable, but any other use would show or replace that text.
        kind=--
        [[ $code$functions =~ $outside_arithmetic ]] &&
            obstacle="bash ${BASH_VERSION%%(*} needs the \`\$\` of this variable in arithmetic too"
    fi
    if [[ ! $obstacle ]]; then
        # Only in a prompt does a command substitution leave $? and the status of an assignment alone.
        printf '_flux_time_file=%q _flux_now=%q\n' "$time_file" '$(<"$_flux_time_file")'
        # The present value includes the real time that bash has taken to start, so use the one that it has inherited.
        [[ ${SECONDS@a} == *x* && $(command -p printenv SECONDS) =~ ^(-?)([0-9]+)$ ]] &&
            first=${BASH_REMATCH[1]}$((10#${BASH_REMATCH[2]}))
        replace_timer SECONDS "\$(($first - \$(<\"\$_flux_time_file\")))"
        # Bash 4.4 does not have this one.
        [[ $EPOCHSECONDS ]] && replace_timer EPOCHSECONDS 0
    fi
    [[ -d $PYTEST_FLUX_SPOOL ]] && printf '%s\0' timers "$1" "$FLUX_JOB_ID_PATH" "$obstacle" "$2" "$libraries" >> "$file"
}
