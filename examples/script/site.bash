# Skip `source`, `.` and `cd` for the directories that exist only at the site.
on_site() { [[ ${1-} == /p/* || ${1-} == /usr/workspace/* ]]; }
source() { on_site "$@" || builtin source "$@"; }
function . { source "$@"; }
cd() { on_site "$@" || builtin cd "$@"; }
