# Find out whether a trap may run `exit $status` or `return $status` with an empty variable. This is a part of watch.bash.
#
# Without an argument, these commands use the status that bash saved when the latest trap began. After a failed command
# in the script's trap, the latest is our ERR trap, and nothing can restore the earlier status. So we watch such a script
# only if its variable certainly has a number: an assignment precedes the use, in the same block or one around it.

number='"?([0-9]|[$]([?#]|[(][(]|[{](PIPESTATUS|[?#]|[[:alnum:]_]+:[-=][0-9])))'
declaration="((local|declare|typeset|export|readonly)$blank(-[[:alpha:]]+$blank)*)"
# Neither of these two matches after `&&` or `||`, where the assignment may not happen.
assigns_number="^$declaration?([[:alnum:]_]+)=$number"
saves_status_in_trap="^trap$blank'([[:alnum:]_]+)=[\$][?]"
# In an action with double quotes, a backslash delays the expansion until the trap runs.
saves_escaped_status="^(trap$blank\")?([[:alnum:]_]+)=[\\][\$][?]"
assigns="(^|[&|)'][[:blank:]]*|^trap$blank\")$declaration?([[:alnum:]_]+)=(.*)"
expansion='[\]?([$`]|"[\]?[$]([{]?@|[{][[:alnum:]_]+\[@))'
computes_status="(^|$start)(exit|return)$blank(--$blank)?($expansion.*)"
plain_variable='^[$]([[:alpha:]_][[:alnum:]_]*|[{][[:alpha:]_][[:alnum:]_]*[}])'

# Set `actions` to the text of all `trap` commands, up to their signals.
find_actions() {
    local input=$code before
    actions=
    while [[ $input =~ $trap$blank(--$blank)?$word ]]; do
        actions+=$BASH_REMATCH$newline
        # Removing the start with a pattern would take quadratic time.
        before=${input%%"$BASH_REMATCH"*}
        input=${input:${#before}+${#BASH_REMATCH}}
    done
}

# Set `pieces` to the commands of the code. A keyword that opens or closes a block is a piece of its own.
split_code() {
    local text=$code keyword IFS=$newline
    text=${text//'||'$newline/'|| '}
    text=${text//'&&'$newline/'&& '}
    text=${text//';;'/';else;'}
    for keyword in '{' then do else; do
        text=${text//[[:space:];\)]"$keyword"[[:space:]]/;$keyword;}
    done
    set -f
    pieces=(${text//;/$newline})
}

# `blocks` has a letter for each open block, and `numbers` the variables that each of these has set.
open_block() {
    blocks+=$1
    numbers[${#blocks}]=' '
}

close_block() {
    numbers[${#blocks}]=' '
    blocks=${blocks%?}
}

read_piece() {
    case $1 in
        '{') open_block f ;;
        then | do | case[[:blank:]]*) open_block b ;;
        else) numbers[${#blocks}]=' ' ;;
        @('}'|fi|elif|done|esac)?([![:alnum:]_]*)) close_block ;;
    esac
    [[ $1 =~ ^trap$blank[^-] ]] && numbers_at_traps+=("${numbers[*]}")
    if [[ $1 =~ $assigns_number ]]; then
        numbers[${#blocks}]+="${BASH_REMATCH[4]} "
    elif [[ $1 =~ $saves_status_in_trap ]]; then
        numbers[${#blocks}]+="${BASH_REMATCH[1]} "
    elif [[ $1 =~ $saves_escaped_status ]]; then
        # Only an escaped use of the variable sees this value.
        numbers[${#blocks}]+="\\${BASH_REMATCH[2]} "
    elif [[ $1 =~ $assigns ]]; then
        local name=${BASH_REMATCH[5]}
        [[ ${BASH_REMATCH[6]//\\} =~ ^$number ]] || doubtful+="$name "
    fi
}

# Whether the variable $1 is set before each trap, so that a function can rely on it wherever that is defined.
is_set_before_traps() {
    local each
    for each in "${numbers_at_traps[@]}"; do
        [[ $each == *" $1 "* ]] || return
    done
    ((${#numbers_at_traps[@]}))
}

# Whether an action runs code that we have not read: a file that it sources, or an inherited function that exits.
runs_other_code() {
    local each IFS=$newline
    [[ $actions =~ [\'\"](source|[.])$blank ]] && return
    for each in $function_names; do
        [[ $actions$newline =~ $start"$each"$start && $functions =~ ${start}exit$start ]] && return
    done
    return 1
}

may_lack_status() {
    local pieces piece argument name blocks= doubtful=' ' numbers=(' ') numbers_at_traps=() used=() unset_names=()
    runs_other_code && return
    [[ $code =~ $computes_status ]] || return
    split_code
    for piece in "${pieces[@]}"; do
        piece=${piece#"${piece%%[![:blank:]]*}"}
        read_piece "$piece"
        [[ $piece =~ $computes_status ]] || continue
        argument=${BASH_REMATCH[4]}
        [[ ${argument//\\} =~ ^$number ]] && continue
        # No trap reaches a command outside functions, actions and sourced files.
        [[ $files == 1 && $blocks != *f* && $actions != *"${argument%%[\'\"[:blank:]]*}"* ]] && continue
        [[ ${argument#\\} =~ $plain_variable ]] || return 0
        name=${BASH_REMATCH[1]//[\{\}]/}
        used+=("$name")
        [[ ${numbers[*]:1} == *" $name "* ]] && continue
        [[ $argument == \\* && ${numbers[*]} == *" \\$name "* ]] && continue
        # A local variable would hide the one that was set outside.
        [[ $code =~ $start(local|declare|typeset)$blank($rest$blank)?$name($blank|$end) ]] && return 0
        [[ ${numbers[0]} == *" $name "* ]] || unset_names+=("$name")
    done
    for name in "${unset_names[@]}"; do
        is_set_before_traps "$name" || return 0
    done
    for name in "${used[@]}"; do
        [[ $doubtful == *" $name "* || $code =~ $start(unset|read)$blank($rest$blank)?$name$start ]] && return 0
    done
    return 1
}
