{ _flux_flags=${-//[!vx]}; set +vx; } 2>/dev/null
# Bash reads this file through BASH_ENV, after the profile (see environment/login_shell.py). The first line keeps the rest
# out of the user's trace.

_flux_restore_path() {
    local place places start= front=
    # A script outside an installation of Flux is the test's own `flux`, or already ours, and stays first.
    if place=$(type -P flux) && [[ -r $place && ! -d ${place%/*}/../libexec/flux ]]; then
        read -r -n 2 start < "$place"
    fi
    IFS=: read -r -a places <<< "$PYTEST_FLUX_PATH"
    for place in "${places[@]}"; do
        # The other programs beside an installed `flux` must not hide those that the profile has chosen.
        if [[ -x $place/flux && ($start == '#!' || -d $place/../libexec/flux) ]]; then
            PATH+=:$place
        else
            front+=$place:
        fi
    done
    export PATH=$front$PATH
}
if shopt -q login_shell && [[ ${PYTEST_FLUX_PATH-} ]]; then
    _flux_restore_path
fi
unset -f _flux_restore_path

# Unless HOSTNAME is exported, bash has set it to the name of the real machine.
HOSTNAME=${PYTEST_FLUX_FAKE_HOST:-${HOSTNAME-}}

# Bash expands BASH_ENV as if it were in double quotes, then expands a tilde, and does not search PATH.
eval "_flux_file=\"${PYTEST_FLUX_BASH_ENV-}\""
case $_flux_file in
    '' | /*) ;;
    \~*/*) eval "_flux_file=${_flux_file%%/*}/\${_flux_file#*/}" ;;
    *) _flux_file=./$_flux_file ;;
esac

# A stand-in replaces a function of the user's login, such as Lmod's `module`, which the user's file defines again in
# every script. A function that a script has exported itself stays. See instance/programs/executable.py for the files.
_flux_find_functions() {
    local place name places=${PYTEST_FLUX_PATH-}:
    _flux_functions=()
    while [[ $places ]]; do
        place=${places%%:*} places=${places#*:}
        if [[ $place && -r $place/.name ]] && IFS= builtin read -r name < "$place/.name"; then
            # In a login shell, only the origin of a function tells whether the profile has defined it.
            if [[ -e $place/.inherited ]] || ! declare -F -- "$name" >/dev/null || {
                shopt -q login_shell && [[ $(shopt -s extdebug; declare -F -- "$name") != *" environment" ]]
            }; then
                _flux_functions+=("$place/$name")
            fi
        fi
    done
}
_flux_find_functions 2>/dev/null
unset -f _flux_find_functions

# The user's file may start a trace, too.
{
    if [[ -e $_flux_file ]]; then . "$_flux_file"; fi
    {
        _flux_flags=${_flux_flags-}${-//[!vx]}
        set +vx
        for _flux_path in ${_flux_functions+"${_flux_functions[@]}"}; do
            # A wrapper stays. This is the rule of _is_wrapper() in executable.py.
            _flux_name=${_flux_path##*/} _flux_call=${_flux_path##*/}
            if [[ $_flux_name == module || $_flux_name == ml ]]; then _flux_call="command $_flux_name"; fi
            if declare -F -- "$_flux_name" >/dev/null && _flux_body=$(declare -f -- "$_flux_name") &&
                [[ $_flux_body != *"$_flux_path"* && $(unset "${!_flux_@}"; export -p) != *"$_flux_path\""* &&
                    $_flux_body != *[![:alnum:]_./-]"$_flux_call"[![:alnum:]_./-]* ]]; then
                unset -f -- "$_flux_name" || :
            fi
        done
        unset _flux_functions _flux_path _flux_name _flux_call _flux_body
        # Watch the scripts of jobs. A task has a job id, and a batch script has an instance of its own.
        if [[ -d ${PYTEST_FLUX_SPOOL-} && ! ${PYTEST_FLUX_UNWATCHED-} &&
            (${FLUX_JOB_ID-} || ${FLUX_URI-} == ?* && local://$PYTEST_FLUX_SPOOL != "${FLUX_URI%/local-*}"/*) ]]; then
            eval "$(. "${BASH_SOURCE%/*}/watch.bash" "$-$_flux_flags" "$(trap -p ERR DEBUG RETURN CHLD)" watch || :)"
        elif [[ ${PYTEST_FLUX_CLOCK-} && ${FLUX_JOB_ID-}${FLUX_ENCLOSING_ID-} ]]; then
            eval "$(. "${BASH_SOURCE%/*}/watch.bash" "$-$_flux_flags" '' '' || :)"
        fi
        eval "unset _flux_file _flux_flags; ${_flux_flags:+set -$_flux_flags}"
    } 2>/dev/null
}
