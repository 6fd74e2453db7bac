# Print the commands that make a job's bash script record its failed commands, for Job.check(), and
# follow a virtual clock (seconds.bash).
# login.bash reads this file in a subshell; instance/history/scripts/records.py reads the records.
# $1 has the options of the script's shell, and $2 the traps that are already set. If $3 is empty, only the clock
# matters.
#
# Every script is watched before we know whether its test will ask, so the script should not notice. We set a trap or an
# option only if the script's text has nothing that could show it or be affected by it. Otherwise, we record the reason.
# Patterns cannot prove that: list a new effect in docs/architecture/special-cases.rst instead of adding a pattern.
# There is no EXIT trap, which would change how bash handles signals, and no DEBUG trap, which would slow every command.

builtin set +aeu
((BASH_VERSINFO[0] * 100 + BASH_VERSINFO[1] >= 404)) || builtin exit 0
functions=$(builtin declare -f)
# An inherited function may have the name of a builtin.
function_names=${functions:+$(builtin compgen -A function)}
builtin unset -f -- $function_names
shopt -s extglob
LC_ALL=C
options=$1 traps=$2 is_watched=$3

# Parts of regular expressions. They may match too much, which only costs evidence.
newline=$'\n'
blank='[[:blank:]]+'
start='[^[:alnum:]_./-]'
word="('[^']*'|\"([^\"\\]|[\\].)*\"|[\\].|[^[:space:];&|'\"])+"
rest="[^$newline;&|]*"
end="[[:blank:]]*([$newline;&|)#\`]|[0-9]?>)"
set_command="${start}set$blank($rest$blank)?"
set_option="$set_command[-+][[:alpha:]]*"
command_start="([$newline;&|({\`]|([)!]|then|else|do|if|while|until|time|builtin|command)$blank|eval$blank[\"']?)"
command_start+="[[:blank:]]*([[:alnum:]_]+=[^[:space:]]*$blank)*"
# Skip the word in the middle of a message: from there, `word` would pair the wrong quotes up to the end of the script.
trap="($command_start|[\"'\\][[:blank:]]*)trap"

# A variable may name any signal.
sets_trap="$trap($blank$word)*$blank[\"']?(ERR|err|DEBUG|debug|RETURN|return|(SIG)?CHLD)[\"']?($blank|$end)"
sets_trap+="|$trap($blank$word)+$blank\"?[\$]"
# A helper such as `on() { trap "$@"; }` gets the signal from its callers.
forwards_trap="$trap$blank\"?[\$]([{]?[@*]|[^([:space:];&|]*(\[[@*]]|$end))"
names_trap="$blank[\"']?(ERR|err|DEBUG|RETURN|(SIG)?CHLD)[\"']?($blank|$end)"
shows_traps="$trap($blank-[pP]|$end)|$set_command-[[:alpha:]]*([vT]|o${blank}verbose)|functrace|extdebug"
computes_option="${command_start}(set|shopt)($blank[-+]?[[:alpha:]]+)*$blank[-+\"[:alpha:]]*[\$\`]"
# Without an option, ulimit sets the size of files.
limits_files="${start}ulimit(($blank$rest)?$blank-[[:alpha:]]*(f|n$blank[0-9]{1,2}$end)|($blank-[SH]+)*$blank[0-9\"\$])"
shows_options="[\$][{]?-|SHELLOPTS|errtrace|${set_option}E|${start}(set($blank[-+]o)?$end|shopt$rest-[a-z]*o)"
shows_options+="|${start}(eval$blank|(declare|typeset)($blank-[a-z]+)*$end)"
has_blocks="[(][)]|function$blank|[|][[:space:]]*([{]|while|until|for|if|case)"
has_blocks+="|[[:space:];]([}]|done|fi|esac)([^[:alnum:]$newline][^$newline]*)?[|&]"
has_parentheses="([$newline;&|{)!\`]|[\$<>][(]$blank|then|else|do|if|while|until|time)[[:blank:]]*[(][^()]"
signals_subshell="[)]([^$newline;&|]|>&|&>)*&[^&>0-9]|[<>][(].*[\$]!|coproc"
# Of the names of signals, only EXIT and ERR start with an E.
handles_signal="$trap($blank$word)+$blank[\"']?([1-9]|[A-DF-Za-df-z][[:alnum:]]{2})"
# A function that a trap calls usually gets no arguments.
omits_status="$start(exit|return)($end|[[:blank:]]*[\"']([[:space:];]|\$)|$blank\"?[\$][{]?[1-9@*])"
sees_processes="[^[:alnum:]_.-](ps|pgrep|pkill|pidof|pstree|killall|fuser|lsof)$start|PPID|ppid|SHLVL|/proc/(self|[^a-z])"
has_subshell='[(][^)]|`'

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

# A batch script has no job id on older releases of Flux, but it has an instance of its own.
owner=${FLUX_JOB_ID:-${FLUX_URI#local://}}
file=$PYTEST_FLUX_SPOOL/bash-${owner//\//%}-$$

. "${BASH_SOURCE%/*}/sources.bash"
code=$newline reason= depth=shallow time_file=
if [[ $PYTEST_FLUX_CLOCK ]]; then
    . "${BASH_SOURCE%/*}/find-time-file"
    . "${BASH_SOURCE%/*}/seconds.bash"
fi

# With a trap, `bash -c` would no longer replace itself with its last command. Input cannot be read in advance.
if [[ $options == *c* ]]; then
    # The rc1 and rc3 of a real batch job run such shells too.
    [[ $FLUX_RC_USE_MODPROBE ]] && exit 0
    if [[ $time_file ]]; then
        code+=$BASH_EXECUTION_STRING$newline
        read_sourced_files
        follow_clock "bash -c" "$BASH_EXECUTION_STRING"
    fi
    [[ $is_watched ]] || exit 0
    printf '%s\0' unwatched "$FLUX_JOB_ID_PATH" -c "$BASH_EXECUTION_STRING" "$function_names" >> "$file"
    exit 0
fi
find_script
if [[ $options == *s* || ! $name || $name == /dev/* || -p $name ]]; then
    [[ $is_watched ]] && printf '%s\0' unwatched "$FLUX_JOB_ID_PATH" input '' '' >> "$file"
    exit 0
fi
[[ -f $name ]] || exit 0
# Installed programs count as one command, whatever their language.
[[ $name == /* && (:$PATH: == *:"${name%/*}":* || $name == */libexec/* || $name == */etc/flux/*) ]] && is_watched=
[[ $is_watched$time_file ]] || exit 0

read_script "$name"
script=$text
read_sourced_files
[[ $time_file ]] && follow_clock "$name" "$script"
[[ $is_watched ]] || exit 0

[[ $PATH == *@/bin* && ! -v EXECIGNORE ]] && . "${BASH_SOURCE%/*}/hide_programs.bash"

. "${BASH_SOURCE%/*}/trap_exits.bash"
. "${BASH_SOURCE%/*}/handlers.bash"
. "${BASH_SOURCE%/*}/variables.bash"
find_actions
skips_exit_trap=

if [[ $traps || $code$functions =~ $sets_trap ]]; then
    reason="it may set its own ERR, DEBUG, RETURN or CHLD trap"
elif [[ $options == *[vTr]* || $code$functions =~ $shows_traps || $code =~ $computes_option ]]; then
    reason="it may show our trap, as with \`trap -p\` or \`set -v\`"
elif [[ $code =~ $trap$blank ]] && { may_lack_status || ! protect_bare_exits; }; then
    # In a trap, these commands use the status that bash saved when the latest trap began, which would be ours.
    reason="it sets a trap, and may use \`exit\` or \`return\` without a status, or with a variable that may be empty"
elif [[ $code =~ $limits_files || $(ulimit -f) != unlimited ]]; then
    reason="its \`ulimit\` may keep us from writing a record"
elif [[ $code =~ $signals_subshell || ($code =~ $handles_signal|$sees_processes && $code =~ $has_subshell) ]]; then
    # A subshell that inherits an ERR trap no longer replaces itself with its last command. The extra process takes the
    # command's signals, and shows in the process table.
    if [[ $options == *E* || $code =~ ${set_option}E|errtrace ]]; then
        reason="it combines \`set -E\` with a subshell that may get a signal or be seen in the process table"
    fi
elif [[ $options == *E* ]]; then
    depth=deep
elif [[ $code =~ $has_blocks && ! $code =~ $has_parentheses|$shows_options &&
    $(declare -p SHELLOPTS) == 'declare -r '* ]]; then
    # Functions and subshells inherit an ERR trap only under this option, which has no other purpose. In `(command)`,
    # the extra process would report a crash of the command differently.
    depth=deep
fi
# The script's own trap would replace ours, and must not be inherited because of our option.
[[ $code$functions =~ $forwards_trap && $code =~ $names_trap ]] && depth=own-trap

printf '%s\0' script "$name" "$FLUX_JOB_ID_PATH" "$depth" "$reason" "$script" "$libraries" "$function_names" \
    "$skips_exit_trap" >> "$file" || exit 0
[[ $reason ]] && exit 0

printf -v append '>>%q' "$file"
describe_variables
record='builtin printf "%s\0%s\0%s\0%s\0%s\0%s\0%s\0%s\0%s\0'$values_format'\0%s\0%.200s\0%.400q\0"'
record+=' failure "${BASH_SOURCE-}" "$LINENO" "$?" "$-"'
# The commas separate the numbers even if IFS is empty.
record+=' "${PIPESTATUS[*]/%/,}" "${FUNCNAME-}" "${BASH_SOURCE[1]-}" "${BASH_LINENO[*]/%/,}"'$values
# Bash writes each line separately, so the records of concurrent subshells would mix if they had several.
first_line="%%\$'\\n'*"
if [[ $BASH_XTRACEFD || $code =~ BASH_XTRACEFD|$handles_signal ]]; then
    # Forking is slow, but only a subshell can hide such a trace, and keep our redirection from a signal handler.
    # There, the first command replaces BASH_COMMAND, but only after `for` has read it.
    handler="(for _flux_command in \"\${BASH_COMMAND$first_line}\"; do"
    handler+=" $record \"\$((BASH_SUBSHELL - 1))\" \"\$_flux_command\" \"\${_-}\" $append; done || ((1)))"
    handler+=" 2>/dev/null {BASH_XTRACEFD}>/dev/null"
else
    # As the last argument, $_ keeps its value.
    handler="{ $record \"\$BASH_SUBSHELL\" \"\${BASH_COMMAND$first_line}\" \"\${_-}\" $append || ((1)); } 2>/dev/null"
fi
printf 'builtin trap %q ERR\n' "$handler"
[[ $depth == deep ]] && echo 'builtin set -E'
[[ $skips_exit_trap ]] && print_trap_function
exit 0
