"""Real shells with our BASH_ENV, but without a broker: what is recorded, and that the script cannot tell."""

import os
import shutil

import pytest

from pytest_flux.instance.history.scripts.languages import translate
from pytest_flux.instance.history.shell_errors import parse_shell_error, possible_errors, unlabeled_lines
from tests.instance.history.broken_scripts import BROKEN, BROKEN_EVERYWHERE

pytestmark = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")


FAILURES = "f() { false; echo $?; }; f; false | false; echo $? ${PIPESTATUS[*]} $LINENO\nfalse y; echo $_"
OBSERVERS = [
    "echo $-",
    "set -o",
    "set +o | cat",
    "set | grep ^SHELLO",
    "shopt -po",
    "trap",
    'echo "$(trap -p)"',
    "trap 'echo own $LINENO' ERR",
    "trap '\necho own' ERR INT",
    "for s in ERR; do trap 'echo own' $s; done",
    "trap 'echo $? $BASH_COMMAND' EXIT; set -e; false",
    "trap 'echo $BASH_COMMAND' DEBUG",
    "trap 'echo child' CHLD",
    """on() { trap "$@"; }; on 'echo own' ERR""",
    """on() { local words=("$@"); builtin trap "${words[@]}" EXIT; }; on 'echo own' err""",
    "set +v -v",
    "trap 'false; echo $?' USR1; kill -USR1 $$",
    "trap 'false; exit' EXIT",
    'end() { false; exit $1; }; trap "end" EXIT',
    "g() { false; return; }; trap 'g; echo $?' USR1; kill -USR1 $$",
    "x=$( (true; sh -c 'kill $$') 2>&1 ); echo ${x//[0-9]}",
    """trap 'echo own' "sigusr1"; x=$(sh -c 'kill -USR1 $PP''ID'); echo $?""",
    "set -ux",
    'set -u; RANDOM=1; a=(true); "${a[@]}" $RANDOM; ${none-} false; "$@"; echo $RANDOM',
    "set -xv",
    "exec 7>&1; BASH_XTRACEFD=7; set -x",
    "set -aCf; IFS=1; false; env; declare -F; compgen -v; ls /dev/fd",
    "printf() { echo mine; }; exit() { echo mine; }",
    ": >log; ulimit() { echo mine >>log; }; export -f ulimit; : >child; bash child; cat log",
    "[[ a =~ a ]]; false; echo $BASH_REMATCH",
    "(true && sh -c 'echo $$ >pid') & wait; echo $(($! == $(<pid)))",
    "set -E; (true && sh -c 'echo $$ >pid') & wait; echo $(($! == $(<pid)))",
    "set -o posix -x",
    "x=$(sh -c 'echo $PPID'); echo $((x == $$))",
    "trap 'echo own' \\\nERR",
    "o=-v; set $o",
    "ulimit -f 0",
    "rm -rf ./the*",
    "kill $$",
    "bash -c 'echo $- $_ $?; trap; compgen -v'; echo 'echo $- $?; cat' | bash",
    "x=$(sh -c 'kill -9 $$'); echo $?",
    "echo $(printenv SHLVL); (printenv SHLVL); (true; printenv SHLVL)",
]


@pytest.mark.slow
@pytest.mark.parametrize("observer", OBSERVERS)
def test_a_script_cannot_tell_that_it_is_watched(run, observer):
    for first in (observer, f"{observer}\n(false; echo $?)", '. "$(dirname "$0")/lib"'):
        text = f"{first}\n{FAILURES}"
        assert run(text, observer)[0] == run(text, observer, is_watched=False)[0]


CLEANUP = "cleanup() {\nrm absent 2>/dev/null\nexit $status\n}\ntrap cleanup EXIT\n"


@pytest.mark.parametrize(
    "text",
    [
        f"{CLEANUP}[ -d / ] || status=1",
        f"{CLEANUP}exit 7\nstatus=$?",
        f"if false; then\nstatus=1\nfi\n{CLEANUP}",
        f"if false; then status=1; else\n{CLEANUP}fi",
        f"false &&\nstatus=1\n{CLEANUP}",
        f"case a in\nb)\nstatus=1\n;;\na)\n{CLEANUP};;\nesac",
        f"other() {{\nstatus=$?\n}}\n{CLEANUP}",
        f"for each in $none; do status=1; done\n{CLEANUP}",
        f"status=0\n{CLEANUP}status=$(true)",
        f"status=0\n{CLEANUP}unset status",
        f"status=0\n{CLEANUP}read status",
        "status=0; end() { local status; false; exit $status; }; trap end EXIT",
        "trap 'false; exit $status' EXIT; exit 7",
        "trap '\nfalse\nexit ${status}\n' EXIT",
        "trap 'false; exit ${status:-}' EXIT",
        "trap 'false; exit $(cat lib)' EXIT",
        "trap 'false; exit `true`' EXIT",
        """end() { false; exit "${codes[@]}"; }; trap end EXIT""",
        'trap "false; exit $status" EXIT',
        r'trap "rmdir $PWD/absent; exit \$status" EXIT',
        r'trap "false; exit \${status}" EXIT; exit 7',
        r'trap "false; exit \$1" EXIT',
        r'trap "false; exit \"\$@\"" EXIT',
        r'trap "false; exit \`true\`" EXIT',
        r'trap "status=\$?; false; exit $status" EXIT',
        r'status=0; trap "status=\$(true); false; exit \$status" EXIT',
        "function end {\nfalse\n[ -d / ] && exit $status\n}\ntrap end EXIT",
        "f() { false; return $status; }; trap 'f || exit 3' USR1; kill -USR1 $$",
        "trap '. ./lib' EXIT",
        "end() { . ./lib; }; trap end EXIT",
        "trap inherited EXIT",
    ],
)
def test_an_empty_status_in_a_trap_keeps_the_exit_code(run, text):
    lib = "false; exit $status" if ". ./lib" in text else ""
    variables = {"BASH_FUNC_inherited%%": "() { false; exit $status; }"}
    expected = run(text, lib, is_watched=False, **variables)[0]
    results, scripts = run(text, lib, **variables)
    assert results == expected
    assert ["may be empty" in gap for gap in scripts.gaps()] == [True]


@pytest.mark.parametrize(
    "text",
    [
        f"status=0\n{CLEANUP}true || status=$?",
        CLEANUP.replace("trap", "status=0\ntrap"),
        CLEANUP.replace("rm", "local status=$?\nif true; then\n:\nfi\nrm"),
        CLEANUP.replace("rm", "local status\nstatus=$?\nrm"),
        CLEANUP.replace("$status", "${status:-0}"),
        "end() { rc=$?; false; exit $rc; }; trap end EXIT",
        "trap 'rc=$?; false; exit $rc' EXIT",
        "trap 'false; exit $?' EXIT",
        r'trap "false; exit \$?" EXIT',
        r'trap "rc=\$?; false; exit \$rc" EXIT',
        r'rc=0; trap "false; exit \$rc" EXIT',
        "trap 'false' EXIT; true || rc=$?; exit $rc",
        "f() { false; rc=$?; if [ $rc != 0 ]; then return $rc; fi; }; trap 'echo bye' EXIT; f",
    ],
)
def test_a_status_that_is_certainly_set_does_not_prevent_watching(run, text):
    text = f"false\n{text}"
    expected = run(text, is_watched=False)[0]
    results, scripts = run(text)
    assert results == expected
    assert scripts.has_failed_at("./job", 1)


@pytest.mark.parametrize(
    ("text", "is_trap_watched"),
    [
        ("trap 'rmdir absent' EXIT; cd / || exit", True),
        ("trap 'rmdir absent' EXIT INT TERM; false || exit", True),
        ("end() {\nrmdir absent\n}\nusage() { exit; }\ntrap end EXIT; usage", True),
        ("end() { awk 'BEGIN {\n}'; rmdir absent; }; trap end EXIT; false || exit", True),
        ("trap 'rmdir absent; exit' EXIT", False),
        ("trap -- 'echo $?; rmdir absent; exit' 0; exit 7", False),
        ("set -ex; trap 'echo $?; ! :; exit' EXIT; sh -c 'exit 7'", False),
        ("trap 'rmdir absent; exit' EXIT; trap - EXIT; trap '' EXIT", False),
        ("stop() { exit; }\nfunction end {\nrmdir absent\nstop\n}\ntrap end EXIT", False),
        ("end() {\nawk 'BEGIN {\n}'\nrmdir absent\nexit\n}\ntrap end EXIT", False),
        ("end() {\ncat <<END\n}\nEND\nrmdir absent\nexit\n}\ntrap end EXIT", False),
        ("end() { rmdir absent; exit; }; action=end; trap '$action' EXIT", False),
        ("f() { rmdir absent; return; }; trap 'f; echo $?' EXIT", False),
        ("(trap 'rmdir absent; exit' EXIT; exit 3); echo $?", False),
    ],
)
def test_a_bare_exit_does_not_prevent_watching(run, text, is_trap_watched):
    text = f"false\n{text}"
    expected = run(text, is_watched=False)[0]
    results, scripts = run(text)
    assert results == expected
    assert scripts.has_failed_at("./job", 1)
    assert scripts.with_unwatched_exit_traps() == ([] if is_trap_watched else ["./job"])


@pytest.mark.parametrize("command", ["builtin trap", "set -o posix; trap", "declare -F; trap"])
def test_a_bare_exit_in_a_trap_that_we_cannot_change(run, command):
    text = f"{command} 'rmdir absent; exit' EXIT"
    expected = run(text, is_watched=False)[0]
    results, scripts = run(text)
    assert results == expected
    assert ["without a status" in gap for gap in scripts.gaps()] == [True]


def test_a_record_has_only_the_variables_that_name_programs(run, tmp_path):
    run('tool=cp secret=$(echo hunter | rev)\n$tool absent "$secret" b\necho "$secret"')
    [record] = (each.read_text() for each in tmp_path.glob("the spool*/bash-*"))
    assert ("tool:=cp" in record, "retnuh" in record) == (True, False)


@pytest.mark.parametrize(
    "text",
    [
        'source "$(dirname "$0")/lib"',
        ". `dirname $0`/lib",
        '. "${BASH_SOURCE%/*}"/lib',
        'D="$( cd -- "$( dirname -- "${BASH_SOURCE[0]}" )" &>/dev/null && pwd )"\n. "$D/lib"',
        'D=$(dirname "$(readlink -f "$0")"); name=lib; . $D/${name}',
        "export D=~/.; cd /; A=1 . $D/'lib'",
    ],
)
def test_sourced_files_are_read_in_advance(run, text, tmp_path):
    [gap] = run(text, "trap : ERR", HOME=str(tmp_path))[1].gaps()
    assert "its own ERR" in gap


@pytest.mark.skipif(not os.path.exists("/proc/self/stat"), reason="needs /proc")
def test_recording_a_failure_does_not_fork(run):
    # This field counts the page faults of finished children.
    count = "read -a fields </proc/$$/stat; echo ${fields[10]}"
    (_, stdout, _), scripts = run(f"{count}\n((0))\n{count}")
    before, after = stdout.split()
    assert (before, scripts.has_failed_at("./job", 2)) == (after, True)


@pytest.mark.parametrize(
    ("text", "lines"), [("set -E; f()(\nfalse\n)\nf\nfalse", [2, 5]), ("f() {\n((0))\n}\nf", [4])]
)
def test_a_status_that_is_passed_on_is_listed_once(run, text, lines):
    (_, version, _), scripts = run(text + "\necho $((BASH_VERSINFO[0] * 100 + BASH_VERSINFO[1]))")
    if int(version) < 502:
        pytest.skip("older releases of bash may give these commands a wrong line number")
    assert [failure.line for failure, _ in scripts.unhandled()] == lines


COUNTERS = """\
for i in a; do
    ((a++))
    ls; ((b++))
    [[ -e absent ]]
    status=$?
done
while :; do
    if ls; then
        (( c += 0 ))
    fi
    break
done
f()
{
    ((d++))
    {FAILURE}
    ls
}
f
"""


# Set BASH44 to the path of a bash 4.4, which numbers these commands differently.
@pytest.mark.parametrize("shell", ["bash", *filter(None, [os.environ.get("BASH44")])])
@pytest.mark.parametrize("first", ["", "BASH_XTRACEFD=2"])
def test_expressions_inside_blocks(run, shell, first):
    for failure, statuses in {":": [], "[[ -d absent ]]": [1], "sh -c 'exit 3'; ((e++))": [3]}.items():
        scripts = run(f"{first}\n{COUNTERS.replace('{FAILURE}', failure)}", shell=shell)[1]
        assert ([each.status for each, _ in scripts.unhandled()], list(scripts.gaps())) == (statuses, [])


# The shape of the helper of `module` that Environment Modules 4 exports.
MODULE_RAW = """() {
    unset debug
    if [ "${MODULES_SILENT_SHELL_DEBUG:-0}" = 1 ]; then
        case "$-" in *v*x*) set +vx; debug=vx ;; *v*) set +v; debug=v ;; *x*) set +x; debug=x ;; esac
    fi
    eval `echo true`
    if [ -n "${debug:-}" ]; then set -$debug; fi
}"""


def test_a_function_of_the_login_may_turn_tracing_off(run):
    scripts = run("_module_raw load\nfalse\ntrue", **{"BASH_FUNC__module_raw%%": MODULE_RAW})[1]
    assert ([failure.line for failure, _ in scripts.unhandled()], list(scripts.gaps())) == ([2], [])


def test_options_and_traps_from_outside_the_script(run):
    for how in (
        *({"shell": f"bash -{flags}"} for flags in ("x", "v", "eu", "f", "C")),
        {"SHELLOPTS": "nounset"},
        {"BASH_ENV": "lib", "lib": "trap 'echo own' ERR"},
    ):
        assert run(f"env; {FAILURES}", **how)[0] == run(f"env; {FAILURES}", is_watched=False, **how)[0], how


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("true\ncp absent b\nx=$(false)", [2, 3]),
        ("f() {\nfalse\ntrue\n}\nf; exit $?", [2]),
        ("set -E; (\nfalse\ntrue\n)", [2]),
        ("(cd / && false)", [1]),
        ("echo 'a (b)' $(( (1) )) | while read x; do\nfalse\ntrue; done", [2]),
        ("echo a trap for ERR\ncd / || exit\nfalse", [3]),
        ("{\nfalse\ntrue\n} 2>&1 | cat", [2]),
        ("trap 'echo bye' EXIT\nexec 2>/dev/null\nabsent\necho $?", [3]),
        ("f() {\nfalse $(true)\ntrue; }\nmain() { f; }\nmain | cat", [2]),
        ("trap : TERM; ulimit -c 0; set -- $x\nx=$(false)", [2]),
        ("set -o pipefail\nfalse | cat", [2]),
        (". ./lib\nbash lib\nlog() { echo a; date; }", [3, 3]),
        ("false || true\nif false; then :; fi\n! true\nfalse && true\n((i++))\nf() { :; }\necho $(false)", []),
        ("false\nif [ $? != 0 ]; then :; fi\nfalse; status=$?", []),
        ("module load a\nf() { :; }", []),
        ("quiet() { set +vx; set +o verbose; }\nfalse", [2]),
        ('on() { trap "$@"; }; on : EXIT\nfalse', [2]),
        ('bye=:; trap "$bye" EXIT; echo ERR\nfalse', [2]),
    ],
)
def test_unhandled_failures(run, text, lines):
    scripts = run(f"{text}\ntrue", "\n\nfalse\ntrue", **{"BASH_FUNC_module%%": "() { false; true; }"})[1]
    assert ([failure.line for failure, _ in scripts.unhandled()], list(scripts.gaps())) == (lines, [])
    assert not scripts.with_own_traps()


@pytest.mark.parametrize("helper", ['on() { trap "$@"; }', ". ./lib"])
def test_trap_that_a_helper_sets_is_no_reason_to_refuse(run, helper):
    scripts = run(f"{helper}\nfalse\non : ERR\nf() {{ false; true; }}\nf", "on() { trap $*; }")[1]
    assert ([failure.line for failure, _ in scripts.unhandled()], list(scripts.gaps())) == ([2], [])
    assert len(scripts.with_own_traps()) == 1


@pytest.mark.parametrize(
    ("text", "lib", "shell", "reason"),
    [
        ("false", "", "sh", "must be a file that bash"),
        ("trap - ERR; false", "", "bash", "its own ERR"),
        (". $(echo lib); false", "trap : ERR", "bash", "a file that it sources"),
        ("x=job; x=lib; . ./$x; f; false", "f() { trap : ERR; }", "bash", "a file that it sources"),
        (". ./lib\nf() {\nfalse\ntrue; }; f", "eval :", "bash", "line 3 of ./job (`false`) is in a function"),
        ("cd /; . ./lib", "", "bash", "a file that it sources"),
        ("cp lib new; . ./new", "", "bash", "a file that it sources"),
        ("(false; true)", "", "bash", "function or subshell"),
        ("trap 'exit' EXIT TERM; false", "", "bash", "without a status"),
        ("(false; true) & wait", "", "bash", "function or subshell"),
    ],
)
def test_a_failure_that_cannot_be_seen_is_a_gap(run, text, lib, shell, reason):
    [gap] = run(f"{text}\ntrue", lib, shell)[1].gaps()
    assert reason in gap


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("bash <<END\nfalse\ntrue\nEND", 1),
        ("echo true | bash -s job; bash /dev/stdin <lib; bash <(echo true)", 3),
        ("bash -c 'false; true'; bash -c '. ./lib'", 2),
        ("f() { false; true; }; export -f f; bash -c f; bash -c true", 1),
        ("bash lib; bash -c 'bash lib'; x=$(bash -c 'echo a')", 0),
        # The shell still replaces itself with its only command.
        ("""bash -c 'sh -c "echo \\$PPID"' >pid; echo $(($(<pid) == $$))""", 0),
    ],
)
def test_inline_shells_are_listed(run, text, count):
    results, scripts = run(text)
    assert (len(list(scripts.inline_shells())), list(scripts.gaps())) == (count, [])
    assert results == run(text, is_watched=False)[0]


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("set -e\nx=$(command -v absent)\ntrue", "at line 2 of ./job (`x=$(command -v absent)`)"),
        ("set -e\nf() {\nfalse \\\n  a\n}\nf", "at line 3 of ./job (`false a`)"),
        ("set -e; eval :\nf() { false; }; f\nexit 1", ""),
        ("set -e; . ./lib\nf() { false; }; f\nexit 1", "at line 2 of ./job (`f() { false; }; f`)"),
        ("if true; then\nfalse\nelse\nexit 1\nfi", "at line 2 of ./job (`false`)"),
        ("if true; then\nfalse\nexit 1\nfi", "probably at line 3 of ./job (`exit 1`)"),
        ("false\nfalse b", "at line 2 of ./job (`false b`)"),
        ("false\n[ -f a ] || exit 1\nexit 2", "probably at line 2 of ./job (`[ -f a ] || exit 1`)"),
    ],
)
def test_the_place_of_an_exit(run, text, place):
    (status, _, _), scripts = run(text)
    assert scripts.place_of_exit(status) == place


# Each construct would confuse a reader that only counts brackets and quotes.
PREAMBLE = """\
cat <<'END' >/dev/null # it's (
if don't
END
case $(echo ")") in (a|b) : ;; *) x="${y:-"a"} it's $((1 << 2))"; esac
"""
HANDLED = [
    "x=$(printf %d a || true)",
    "f() { printf %d a; }\nx=$(f) || true",
    '[ "$n" -ge 1 ] || n=4',
    "[ $n -ge 1 ] ||\nn=4",
    '[ "$n" -ge 1 ] && echo many',
    "if (set -C; : >job); then :; fi",
    "lock() {\n(set -C; : >job)\n}\nif ! lock; then :; fi",
    "printf %d a\nif [ $? != 0 ]; then :; fi",
]
UNHANDLED = [
    '[ "$n" -ge 1 ]; true || true',
    'if true; then [ "$n" -ge 1 ]; fi',
    "if [ $TYPO -eq 1 ]; then :; fi",
    "main() {\nprintf %d a\ntrue\n}\nmain || exit 1",
    "if {\nprintf %d a\ntrue\n}; then :; fi",
    "cd /absent && true",
    "absent | cat",
    "absent || true",
    "echo $((1 / 0)) || true",
    "echo >/ && true",
]


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["bash", "sh"])
def test_handled_errors(run, shell):
    handled = [*HANDLED, *(["popd || true"] if shell == "bash" else [])]
    for text in (*handled, *UNHANDLED):
        (_, _, stderr), scripts = run(f"{PREAMBLE}{text}\ntrue", shell=shell)
        [line] = possible_errors(unlabeled_lines(stderr), "")
        assert scripts.handles(parse_shell_error(line, "")) == (text in handled), text


def test_a_write_that_the_sandbox_refuses_is_never_handled():
    assert not parse_shell_error("job: line 2: /p/result: Read-only file system", "").can_be_handled


@pytest.mark.slow
@pytest.mark.parametrize(
    "language", ["de", pytest.param("fr", marks=pytest.mark.slow), pytest.param("ja", marks=pytest.mark.slow)]
)
def test_translated_messages(run, language):
    environ = {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8", "LANGUAGE": language}
    if "not found" in run("absent", **environ)[0][2]:
        pytest.skip("bash does not translate its messages here")
    missed = []
    for text in (BROKEN_EVERYWHERE + BROKEN["bash"]).split("\n"):
        stderr = run(text, is_watched=False, **environ)[0][2]
        lines = unlabeled_lines(stderr)
        english = translate(stderr, lines, environ)
        # Bash 4.4 accepts ${!TYPO}.
        if stderr and not any(parse_shell_error(each, "") for line in lines for each in english.get(line, [line])):
            missed.append((stderr, english))
    assert not missed, str(missed)
