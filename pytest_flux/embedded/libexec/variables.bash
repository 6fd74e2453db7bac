# Find the variables whose values tell which program a command runs. This is a part of watch.bash.
#
# A record has these values, as for `$LAUNCHER solver` or `"$@"`. We leave out the other arguments, which may be
# large or secret.

max_variables=64 max_words=12

# As _WRAPPERS in instance/history/scripts/ordinary_statuses.py, and the commands that start helper scripts.
wrapper='?(\()?(*/)@(command|env|exec|flock|nice|nohup|ssh|stdbuf|sudo|taskset|time|timeout|xargs|bash|sh)'

# Add the variables that the text $1 expands to `variables`. `$@` and arrays count as their first elements.
add_variables() {
    local part name index IFS='$'
    set -- _$1
    shift
    for part; do
        part=${part::80}
        part=${part#\{}
        name=${part%%[![:alnum:]_]*}
        ((${#variables[@]} < max_variables)) || return
        if [[ $part == [@*1-9]* ]]; then
            for ((index = 1; index <= max_words; index++)); do variables[$index]=; done
        # Reading one of these would change it, or show our trap.
        elif [[ $name == [[:alpha:]_]* && $name != @(_|_flux_*|?(S)RANDOM|?(EPOCH)SECONDS|BASH_*) ]]; then
            variables[$name]=
            [[ $part == "$name"\[[@*]* ]] && arrays[$name]=
        fi
    done
}

# Add the variables at the start of the command $1, and those in the arguments of a wrapper.
add_leading_variables() {
    local each is_wrapped= IFS=$' \t'
    set -- $1
    for each in "${@:1:max_words}"; do
        case $each in
            +([[:alnum:]_])?(+)=*) ;;
            *'$'*) add_variables "$each" ;;
            $wrapper) is_wrapped=yes ;;
            then | else | do | '(' | '{' | *[\)\"\'] | [-0-9]*) ;;
            *) [[ $is_wrapped ]] || return ;;
        esac
    done
}

# Set `values_format` and `values` to a format for printf and its arguments, which print NAME:=VALUE for each variable.
describe_variables() {
    local -A variables=() arrays=()
    local commands=${code//[;&|]/$newline} each index names IFS=$newline
    set -f
    for each in ${commands//\{ /$newline}; do
        [[ $each == *'$'* ]] && add_leading_variables "$each"
    done
    # In the text of a trap, only the last argument tells which command has failed.
    [[ $actions == *'$'* ]] && add_variables "$actions"
    names=("${!variables[@]}")
    for each in "${!arrays[@]}"; do
        for ((index = 1; index < max_words; index++)); do names+=("$each[$index]"); done
    done
    # After the \0 of the previous field, a name such as 1 would be part of the escape.
    values_format='\037' values=
    for each in "${names[@]}"; do
        values_format+="$each:%q\\037"
        values+=" \"\${$each+=\${$each::200}}\""
    done
}
