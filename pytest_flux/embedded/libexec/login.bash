# Bash reads this file through BASH_ENV, after the profile. See system/login_shell.py.
if shopt -q login_shell && [ -n "${PYTEST_FLUX_PATH-}" ]; then
    export PATH="$PYTEST_FLUX_PATH:$PATH"
fi
# Unless HOSTNAME is exported, bash has set it to the name of the real machine.
HOSTNAME=${PYTEST_FLUX_FAKE_HOST:-${HOSTNAME-}}
if [ -r "${PYTEST_FLUX_BASH_ENV-}" ]; then
    . "$PYTEST_FLUX_BASH_ENV"
fi
