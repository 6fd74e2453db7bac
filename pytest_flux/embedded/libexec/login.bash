{ _flux_flags=${-//[!vx]}; set +vx; } 2>/dev/null
# Bash reads this file through BASH_ENV, after the profile (see system/login_shell.py). The first line keeps the rest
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

# The user's file may start a trace, too.
{
    if [[ -e $_flux_file ]]; then . "$_flux_file"; fi
    { eval "unset _flux_file _flux_flags; ${_flux_flags:+set -$_flux_flags}"; } 2>/dev/null
}
