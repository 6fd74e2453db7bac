# Print the commands that let a script find its stand-ins even after it has put another directory first on PATH, as
# `source env/bin/activate` does. This is a part of watch.bash.
#
# EXECIGNORE hides the other programs of these names from bash's own search. It is not exported, so that `timeout`,
# `env` and installed wrappers still find them. /bin and /usr/bin stay visible, for `command -p` and for scripts that
# replace PATH. Bash ignores case in these patterns.

# Together, these match every directory except /bin, /usr/bin and those of stand-ins, which end in @/bin (see
# instance/programs/directory.py). A single !(...) would need extglob, which changes how bash parses the script.
hidden=('[!/]*' '*[!n]' '*[!i]n' '*[!b]in' '*[!/]bin' '*[!@r]/bin' '*[!s]r/bin' '*[!u]sr/bin' '*??usr/bin')

hide_programs() {
    local place places program patterns=() IFS=:
    read -r -a places <<< "$PATH"
    for place in "${places[@]}"; do
        [[ $place == *@/bin && -r $place/.name ]] && IFS= read -r program < "$place/.name" || continue
        # These characters would be special in a pattern, or when bash splits the list.
        program=${program//[][*?\\:\'\"\`\$()\{\}]/?}
        patterns+=("${hidden[@]/%//"$program"}")
    done
    [[ $patterns ]] && printf 'EXECIGNORE=%q; builtin export -n EXECIGNORE\n' "${patterns[*]}"
}
hide_programs
