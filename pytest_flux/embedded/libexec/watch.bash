# Print the commands that make a job's bash script record its failed commands, for Job.check().
# login.bash reads this file in a subshell; instance/history/scripts/records.py reads the records.
# $1 has the options of the script's shell, and $2 the traps that are already set.
#
# Every script is watched before we know whether its test will ask, so the script must not notice. We set a trap or an
# option only if the script's text has nothing that could show it or be affected by it. Otherwise, we record the reason.
# There is no EXIT trap, which would change how bash handles signals, and no DEBUG trap, which would slow every command.

set +aeu
((BASH_VERSINFO[0] * 100 + BASH_VERSINFO[1] >= 404)) || exit 0
functions=$(declare -f)
# An inherited function may have the name of a builtin.
unset -f echo printf read
LC_ALL=C
options=$1 traps=$2
max_size=262144 max_sourced=20

# Parts of regular expressions. They may match too much, which only costs evidence.
newline=$'\n'
blank='[[:blank:]]+'
start='[^[:alnum:]_./-]'
word="('[^']*'|\"([^\"\\]|[\\].)*\"|[\\].|[^[:space:];&|'\"])+"
rest="[^$newline;&|]*"
end="[[:blank:]]*([$newline;&|)#\`]|[0-9]?>)"
set_option="${start}set$blank($rest$blank)?[-+][[:alpha:]]*"

sources="([$newline;&|(){!]|then|else|do|if|builtin|command)[[:blank:]]*(source|\\\\?\\.)$blank([^[:space:];&|]+)"
# A variable may name any signal.
sets_trap="${start}trap($blank$word)*$blank[\"']?(ERR|err|DEBUG|debug|RETURN|return|(SIG)?CHLD)[\"']?($blank|$end)"
sets_trap+="|${start}trap($blank$word)+$blank\"?[\$]"
shows_traps="${start}trap($blank-[pP]|$end)|$set_option([vT]|o${blank}verbose)|functrace|extdebug"
shows_options="[\$][{]?-|SHELLOPTS|SHLVL|errtrace|${set_option}E|${start}(set($blank[-+]o)?$end|shopt$rest-[a-z]*o)"
shows_options+="|${start}(eval$blank|(declare|typeset)($blank-[a-z]+)*$end)"
has_blocks="[[:space:];&|][(][^(]|[(][)]|function$blank|[|][[:space:]]*([{]|while|until|for|if|case)"
has_blocks+="|[[:space:];]([}]|done|fi|esac)([^[:alnum:]$newline][^$newline]*)?[|&]"
signals_subshell="[)]([^$newline;&|]|>&|&>)*&[^&>0-9]|[<>][(].*[\$]!|coproc"
handles_signal="${start}trap($blank$word)+$blank(SIG)?(HUP|INT|QUIT|ALRM|TERM|USR|XCPU|[1-9])"
has_subshell='[(][^)]|`'

# Set `text` to the content of a file, and add it to `code` without its comment lines.
read_script() {
    local line lines IFS=$newline
    IFS= read -r -d '' -n "$max_size" text < "$1" && reason="$1 is binary, or larger than $max_size bytes"
    set -f
    lines=($text)
    for line in "${lines[@]}"; do
        [[ $line == *'#'* && ${line%%#*} != *[![:blank:]]* ]] || code+=$line$newline
    done
}

# Also read the sourced files whose paths are known before the script runs.
read_sourced_files() {
    local count path before position=0 variable='[$][{]?([[:alpha:]_][[:alnum:]_]*)[}]?'
    for ((count = 0; count < max_sourced; count++)); do
        [[ ${code:position} =~ $sources ]] || break
        before=${code:position}
        before=${before%%"$BASH_REMATCH"*}
        ((position += ${#before} + ${#BASH_REMATCH}))
        path=${BASH_REMATCH[3]//[\"\']}
        [[ $path == '~/'* ]] && path=$HOME${path:1}
        [[ $path =~ $variable ]] && path=${path/"$BASH_REMATCH"/"${!BASH_REMATCH[1]}"}
        [[ -f $path && -s $path && $path != /dev/* ]] && read_script "$path"
    done
}

# Set `name` to the path of the script. Bash 4.4, as on RHEL 8, has not set $0 yet.
find_script() {
    local words
    name=$0
    mapfile -d '' -t words < "/proc/$$/cmdline" && [[ $0 == "$words" ]] || return
    set -- "${words[@]:1}"
    while [[ $1 == [-+]* ]]; do
        [[ $1 == *[oO] || $1 == --rcfile || $1 == --init-file ]] && shift
        shift
    done
    name=$1
}

find_script
[[ -f $name && $name != /dev/* ]] || exit 0
# Installed programs count as one command, whatever their language.
[[ $name == /* && (:$PATH: == *:"${name%/*}":* || $name == */libexec/* || $name == */etc/flux/*) ]] && exit 0

code=$newline reason= depth=shallow
read_script "$name"
script=$text
read_sourced_files

if [[ $traps || $code$functions =~ $sets_trap ]]; then
    reason="it may set its own ERR, DEBUG, RETURN or CHLD trap"
elif [[ $options == *[vTr]* || $code$functions =~ $shows_traps ]]; then
    reason="it would show our trap, as with \`trap -p\` or \`set -v\`"
elif [[ $code =~ $signals_subshell || ($code =~ $handles_signal && $code =~ $has_subshell) ]]; then
    # A subshell that inherits an ERR trap no longer replaces itself with its last command, and takes its signals.
    if [[ $options == *E* || $code =~ ${set_option}E|errtrace ]]; then
        reason="it combines \`set -E\` with a subshell that may get a signal"
    fi
elif [[ $options == *E* ]]; then
    depth=deep
elif [[ $code =~ $has_blocks && ! $code =~ $shows_options|$sources && $(declare -p SHELLOPTS) == 'declare -r '* ]]; then
    # Functions and subshells inherit an ERR trap only under this option, which has no other purpose.
    depth=deep
fi

# A batch script has no job id on older releases of Flux, but it has an instance of its own.
owner=${FLUX_JOB_ID:-${FLUX_URI#local://}}
file=$PYTEST_FLUX_SPOOL/bash-${owner//\//%}-$$
printf '%s\0' script "$name" "$FLUX_JOB_ID_PATH" "$depth" "$reason" "$script" >> "$file" || exit 0
[[ $reason ]] && exit 0

# The subshell protects the script's variables, such as $_, and has a trace of its own. The ERR trap keeps $?, in case
# a library appends its handler to ours.
printf -v append '>>%q' "$file"
quietly='2>/dev/null {BASH_XTRACEFD}>/dev/null'
fields='"${BASH_SOURCE-}" "$LINENO" "$?" "$-" "$BASH_SUBSHELL"'
record="builtin set -- $fields; builtin printf \"%s\\0\" failure \"\$@\" $append; builtin exit \"\$3\""
printf 'builtin trap %q ERR\n' "($record) $quietly && ((1))"
if [[ $code =~ $sources ]]; then
    # A file that we could not read may replace our trap, or define a function that does.
    is_intact='[[ $(builtin trap -p ERR) == *" failure "* && ! $(builtin declare -f) =~ trap\ .*\ ERR[^[:alnum:]_] ]]'
    record="builtin printf \"%s\\0\" replaced $fields $append"
    printf 'builtin trap %q RETURN\n' "($is_intact || $record || ((1))) $quietly"
fi
[[ $depth == deep ]] && echo 'builtin set -E'
exit 0
