# Read a script and the files that it sources, without running any of their text. This is a part of watch.bash.

max_size=262144 max_files=20 max_expansions=200
files=0 expansions=0 libraries=

sources="$command_start(source|\\\\?\\.)$blank"
# The `cd` in `$(cd DIR && pwd)` does not last.
changes_directory="([$newline;&|{)]|[^\$][(]|[[:alpha:]!] )[[:blank:]]*(cd|pushd)[[:space:];]"

# Set `text` to the content of a file, and add it to `code` without its comment lines and line continuations.
read_script() {
    local line lines IFS=$newline own_name=_flux_source_$((++files))
    IFS= read -r -d '' -n "$max_size" text < "$1" && reason="$1 is binary, or larger than $max_size bytes"
    # BASH_SOURCE has a different value in each file.
    printf -v "$own_name" %s "$1"
    set -f
    lines=($text)
    for line in "${lines[@]}"; do
        [[ $line == *'#'* && ${line%%#*} != *[![:blank:]]* ]] && continue
        line=${line//BASH_SOURCE/$own_name}
        if [[ $line == *\\ && $line != *' #'* ]]; then code+=${line%?}; else code+=$line$newline; fi
    done
}

# Remove a match of the regular expression from the start of `input`.
take() {
    [[ $input =~ ^$1 ]] && input=${input:${#BASH_REMATCH}}
}

# Remove a word from the start of `input`, and set `value` to its expansion. Fail if we cannot know it.
expand_word() {
    local result= is_quoted=0 suffix
    ((++expansions <= max_expansions)) || return
    take '~/' && input='$HOME/'$input
    while :; do
        if take '"'; then
            value= is_quoted=$((!is_quoted))
        elif take '([[:alnum:]_./+@%:,=-]+)' || if ((is_quoted)); then take '([^"$`\]+)'; else take "'([^']*)'"; fi; then
            value=${BASH_REMATCH[1]}
        elif take '[$](0|[[:alpha:]_][[:alnum:]_]*)' || take '[$][{]([[:alnum:]_]+)(\[0])?(%/[*])?[}]'; then
            suffix=${BASH_REMATCH[3]#%}
            expand_variable "${BASH_REMATCH[1]}" || return
            value=${value%$suffix}
        elif take '([$][(]|`)pwd[)`]'; then
            value=.
        elif take '([$][(]|`) *(dirname|realpath|readlink -[ef]|cd) +(-- +)?'; then
            expand_substitution "${BASH_REMATCH[2]}" || return
        else
            value=$result
            [[ $is_quoted == 0 && ($input == [[:space:]\;\&\|\)\>]* || $input == \`* && ${FUNCNAME[1]} == *substitution) ]]
            return
        fi
        result+=$value
    done
}

# A variable is known if either the environment or a single assignment sets it.
expand_variable() {
    local input mention="[^[:alnum:]_\${/.-]$1([+[]|=)|$start(for|read|select|unset|printf -v)$blank($rest$blank)?$1$start"
    case $1 in
        0) value=$name ;;
        [1-9]*) return 1 ;;
        PWD) value=. ;;
        *)
            value=${!1}
            if [[ $code =~ $mention ]]; then
                input=${code%%"$BASH_REMATCH"*}
                input=${code:${#input}+${#BASH_REMATCH}}
                [[ ${BASH_REMATCH[1]} == = && ! $input =~ $mention ]] && expand_word || return
                [[ ${!1@a} != *x* || ${!1} == "$value" ]] || return
            fi
            ;;
    esac
    [[ $value ]]
}

# Expand the rest of a substitution whose command is $1.
expand_substitution() {
    expand_word && is_anchored || return
    if [[ $1 == cd ]]; then
        take '( *[2&]?> *(/dev/null|&1))* *(&&|;) *pwd( -P)?' && value=$(cd -- "$value" && pwd ${BASH_REMATCH[4]})
    else
        # PATH may have stand-ins.
        value=$(command -p $1 -- "$value")
    fi && take ' *[)`]'
}

# Whether the path in `value` means the same now as at `position` in the code.
is_anchored() {
    [[ $value == /* || ! ${code::position} =~ $changes_directory ]]
}

# Like `source`, look for a bare name on PATH first.
search_path() {
    local place IFS=:
    for place in $PATH; do
        [[ $value != */* && -f $place/$value ]] && value=$place/$value
    done
    return 0
}

# Add the sourced files to `code` and `libraries`. Set `reason` if one cannot be read.
read_sourced_files() {
    local input value before argument position=0 attempts=0
    while ((++attempts <= 2 * max_files)) && [[ ${code:position} =~ $sources ]]; do
        before=${code:position}
        before=${before%%"$BASH_REMATCH"*}
        ((position += ${#before} + ${#BASH_REMATCH}))
        input=${code:position:4096}
        argument=${input%%"$newline"*}
        if ((files <= max_files)) && expand_word && search_path && is_anchored &&
            [[ -f $value && -r $value && $value != /dev/* && $value != /proc/* ]]; then
            read_script "$value"
            libraries+=$text$newline
        elif [[ ! $reason ]]; then
            reason="a file that it sources cannot be read in advance (\`${argument//_flux_source_+([0-9])/BASH_SOURCE}\`)"
        fi
    done
}
