"""The failures that plain ``check()`` reports, and the idioms that it spares."""

import shutil

import pytest

pytestmark = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")

CP = "cp absent b"
QUIET = 'quiet() {\n"$@" 2>/dev/null\n}\n'
RUN = 'run() {\n"$@"\n}\n'

REPORTED = [
    CP,
    f"{CP} >log 2>&1",
    f"{CP} 2>&1 >/dev/null",
    f"{CP} >/dev/null",
    "cp absent \\\n  b",
    "cat absent - <<END\ntext\nEND",
    f"A=1 /bin/{CP}",
    f"time {CP}",
    f"command {CP}",
    f"timeout 60 {CP}",
    f"cd . && {CP}",
    f"false || {CP}",
    f"cp job copy; {CP}; echo $?",
    f"for each in a b; do\n{CP}\ndone",
    f"if true; then {CP}; fi",
    f"f() {{\n{CP}\n}}\nf",
    f"f() {{ {CP}; true; }}; f | cat",
    f"set -e\n{{\n{CP}\n}} | cat",
    f"end() {{\n{CP}\n}}\ntrap end EXIT",
    f"exec 3>&2 2>/dev/null; exec 2>&3\n{CP}",
    f"set -o pipefail\n{CP} | tee log",
    f"set -o pipefail; IFS=\necho a |\n{CP} |\ncat",
    f"trap : USR1\nset -o pipefail\n{CP} | cat",
    f"echo a | {CP}",
    f"set -u +x\n{CP}\nset +e",
    "COPY='cp -p'\n$COPY absent b",
    'COPY=${COPY:-cp}\n"${COPY}" absent b',
    "$OUTSIDE absent b",
    'bin=/bin; "$bin/cp" absent b',
    "grep a absent",
    "absent >log 2>&1",
    "sh -c 'exit 3'",
    "sh -c 'kill -KILL $$'",
    f"echo '{CP}' >helper; bash helper",
    f"printf '{CP}\\ntrue' >helper; bash helper",
    f"( {CP} )",
    f"(cd . && {CP})",
    f"(\ncd .\n{CP}\n) >log",
    f"set -E; (cd . && {CP})",
    "timeout 60 cp absent test",
    "env A=1 nice -n 1 cp absent rm",
    "find job -exec cp absent {} +",
    "set -o pipefail\nsh -c 'exit 3' | head -5",
    f"set -o pipefail\n{CP} | sed s/a/b/",
    f"bash -c 'grep absent /dev/null; {CP}'",
    "bash -c 'grep a absent'",
    "printf 'exit 1\\ngrep absent /dev/null' >helper; bash helper",
    "bash lib",
    ". ./lib",
    f"$ABSENT {CP}",
    f"set -u; ${{ABSENT:-}} {CP}",
    f'set -- {CP}; "$@"',
    f'run() {{ "$@"; }}; run {CP}',
    f'run() {{\necho "+ $*"\n"$@"\n}}\nrun grep -q x /dev/null\nrun {CP} || true\nrun {CP} 2>/dev/null\nrun {CP}',
    f"{QUIET}{RUN}quiet run true\nrun run {CP}",
    f"{QUIET}{RUN}quiet true\nrun bash lib",
    f"time -p {CP}",
    f"time -p -- {{ {CP}; }}",
    "dir=/bin name=cp; $dir/$name absent b",
    "PY=$(command -v cp); $PY absent b",
    'tool=grep; tool=cp; "$tool" absent b',
    'IFS=; command=(timeout 60 cp absent b); "${command[@]}"',
    'command=(true cp); "${command[1]}" absent b',
    ">log cp absent b",
    f"command='{CP}'; eval $command",
    f"trap '{CP}' EXIT",
    f"trap '{CP}; rm absent' EXIT",
    f"#!/bin/bash\ntrap 'rm absent\n{CP}' USR1; kill -USR1 $$",
    """from=absent to=b; trap 'kill $(jobs -p); cp "$from" "$to"; rmdir "$from"' EXIT""",
    'to=b; trap "cp absent $to" EXIT',
    f"end() {{ rm absent; {CP}; }}; trap end EXIT",
    f"trap 'rm absent; exit' EXIT\n{CP}",
    f"trap '{CP}' EXIT\ncd . || exit",
    "stdbuf -oL cp absent test",
    "stdbuf -o L cp absent data/diff",
    "EXE=cp; nohup $EXE absent diff",
    "env -i /bin/cp absent ls",
    "timeout --foreground 60 cp absent test",
    f"warn() {{ echo status $?; }}\n{CP}\nwarn",
    f"warn() {{ echo; [ $? = 0 ]; }}\n{CP}\nwarn",
    "echo '[ -s absent ]' >helper; bash helper",
    "echo '[ -s absent ] && [ -s job ]' >helper; bash helper",
    f"echo '[ -s job ] && {CP}' >helper; bash helper",
    f"echo '{CP} && echo copied' >helper; bash helper",
    f"echo '{CP} || exit 1; [ -s absent ] && echo more' >helper; bash helper",
    f"echo 'set -e; {CP}; [ -s absent ] && echo more' >helper; sh helper",
    # The job is no instance, so this would not be its step.
    "./flux run solver",
]

SPARED = [
    "false",
    "read line </dev/null",
    "((0)); let 0; [[ -e absent ]]; [ -e absent ]",
    "command -v absent",
    f"x=$({CP})",
    f"f() {{ :; }}\nx=$({CP})",
    f"( [ -e absent ] && {CP} )",
    "(cd . && grep absent /dev/null)",
    "(cp job copy && exit 1)",
    f"( {CP} ) 2>/dev/null",
    f"( {CP} )\nstatus=$?",
    "echo 'grep absent /dev/null' >helper; bash helper",
    "echo 'grep absent /dev/null && echo found' >helper; bash helper",
    "printf '#!/bin/sh\\ngrep absent /dev/null' >helper; chmod +x helper; ./helper",
    """bash -c 'cd . && grep -E "a|b" /dev/null'""",
    "timeout 60 sh -c 'cat /dev/null | grep absent'",
    "find job -exec grep '[z]zz' {} +",
    "env -i A=1 timeout -s KILL 60 nice -n 1 grep absent /dev/null",
    "set -o pipefail; trap '' PIPE\nyes | grep -m1 y",
    "set -o pipefail; trap '' PIPE\nyes | sed 5q",
    "set -o pipefail; trap '' PIPE\nyes | awk '{ exit }'",
    "f() { return 1; }\nf",
    "f() { return 1; }\necho | f",
    f"f() {{ {CP} && echo copied; }}; f",
    f"f() {{\n{CP} && echo copied\n}}\nf",
    "module load absent",
    "end() {\nmodule purge\n}\ntrap end EXIT",
    f"{CP} || true",
    f"{CP} || true; grep absent /dev/null",
    f"{CP}\nif [ $? != 0 ]; then :; fi",
    f"{CP} | cat\nstatus=${{PIPESTATUS[0]}}",
    f"{CP} & wait $!",
    f"set +e\n{CP}",
    f"set +o errexit\n{CP}",
    f"f() {{\n{CP}\ntrue\n}}\nset +eu\nf",
    f"{CP} 2>/dev/null",
    f"{CP} 2> '/dev/null'",
    f"{CP} &>/dev/null",
    f"{CP} >& /dev/null",
    f"{CP}>/dev/null 2>&1",
    f"{CP} 2>&-",
    f"{{\n{CP}\n}} 2>/dev/null",
    f"exec 2>/dev/null\n{CP}",
    f"f() {{\n{CP}\ntrue\n}}\nf 2>/dev/null",
    "bash lib 2>/dev/null",
    "bash lib || true",
    "set +e; . ./lib",
    f"echo '{CP}' >helper; bash helper || true",
    f"printf 'set -e\\n{CP}\\ntrue' >helper; if bash helper; then :; fi",
    "set -o pipefail\nyes | head -1",
    "set -o pipefail; trap '' PIPE\nyes | head -1",
    "set -o pipefail\ngrep absent /dev/null | wc -l",
    "cat job | grep -c '[z]zz'",
    "timeout 0.01 sleep 60",
    "sh -c 'kill -TERM $$'",
    "mkdir .; rm absent; rmdir absent; /bin/ls absent",
    "echo absent | xargs rm",
    "grep absent /dev/null; diff job lib; cmp job lib; expr 0; which absent",
    "LC_ALL=C env grep absent /dev/null",
    "cp job copy; grep absent /dev/null",
    "GREP=grep; $GREP absent /dev/null",
    'for tool in grep; do "$tool" absent /dev/null; done',
    'run() { "$@"; }; run grep -q x /dev/null',
    'set -- cp; run() { "$@"; }; run grep -q x /dev/null',
    'run() {\nlocal name=$1; shift\n$name "$@"\n}\nrun mkdir .',
    'run() { timeout 60 "${@:2}"; }; run label grep -q x /dev/null',
    'run() { "$@"; }; f() { return 1; }\nrun f\nrun false\nrun test -e absent',
    f"{QUIET}{RUN}quiet run {CP}\nrun true",
    f'{RUN}status() {{\n"$@"\nrc=$?\n}}\nstatus run {CP}',
    f'{RUN}allow() {{\nset +e\n"$@"\n}}\nallow run {CP}',
    f"""{QUIET}echo '"$@"; true' >helper\nquiet bash helper {CP}""",
    'try() { "$@" || true; }\ntry bash lib',
    "time -p grep absent /dev/null",
    "$ABSENT grep absent /dev/null",
    "${ABSENT:-grep} absent /dev/null",
    'command=(env A=1 grep -q "a b" /dev/null); "${command[@]}"',
    "GREP=$(command -v grep); $GREP absent /dev/null",
    "$(which grep) absent /dev/null",
    "options='-s KILL 60'; timeout $options grep absent /dev/null",
    "stdbuf -oL -e 0 grep absent /dev/null; echo absent | xargs -rn 1 -I{} rm {}",
    "eval 'grep absent /dev/null'",
    f"eval '{CP} 2>/dev/null'",
    f"eval '{CP}'; status=$?",
    "trap 'rm absent; cp job copy' EXIT",
    "trap 'kill $(jobs -p); cp job copy' EXIT",
    """pid=1073741824 to=copy; trap 'kill $pid; cp job "$to"' EXIT""",
    f"trap '{CP} || true; {CP} 2>/dev/null' EXIT",
    "f() { return 1; }; trap f EXIT",
    'trap : EXIT; f() { cp job "$PWD/copy"; [[ $ABSENT ]]; grep zzz "$PWD/lib" >&2; true; }\nf',
    f"false\nwhile [ $? != 0 ] && ((++tries < 3)); do\n{CP}\ndone",
    """trap ':\ncp job "$(pwd)/copy"' EXIT; f() { return 1; }; f""",
    'f() { return 1; }; end() { cp job "$PWD/copy"; f "$PWD"; }; trap end EXIT',
    f"warn() {{ [ $? = 0 ] || echo failed; }}\n{CP}\nwarn",
    f"warn() {{\nlocal status=$?\n}}\n{CP}; warn",
    f"warn() {{\nif (($?)); then echo failed; fi\n}}\n{CP}; warn",
    "echo '[ -s absent ] && echo more' >helper; bash helper; sh helper",
    "echo 'for each in a; do ((0)) && echo more; done' >helper; name=helper; bash $name",
    "printf 'main() {\\n[[ $V ]] && echo more\\n}\\nmain' >helper; bash helper",
]


def failed_lines(run, text):
    variables = {"OUTSIDE": "cp", "BASH_FUNC_module%%": f"() {{ {CP}; }}"}
    scripts = run(text, f"{CP}\ntrue", **variables)[1]
    return [place for _, place in scripts.failed_programs()]


@pytest.mark.parametrize("text", REPORTED)
def test_a_failed_program_is_reported_once(run, text):
    assert len(failed_lines(run, f"{text}\ntrue")) == 1


@pytest.mark.parametrize("text", SPARED)
def test_an_idiom_is_spared(run, text):
    assert failed_lines(run, f"{text}\ntrue") == []


@pytest.mark.parametrize("text", [CP, f"set -e\n{CP}\ntrue", f"if true; then\n{CP}\nfi", f"{CP}\nexit"])
def test_a_failure_that_ends_the_script_counts_only_as_its_exit_code(run, text):
    assert failed_lines(run, text) == []


@pytest.mark.parametrize(
    ("text", "lib", "places"),
    [
        ("stage", f"stage() {{\n{CP}\ntrue\n}}", [f"line 2 of ./lib (`{CP}`)"]),
        (f"f() {{\n{CP}\ntrue\n}}\nf", "A=1", [f"line 3 of ./job (`{CP}`)"]),
        (f"{CP}\nwarn", "warn() { [ $? = 0 ] || echo failed; }", []),
        ("end() {\nstop\n}\ntrap end EXIT", "stop() { return 1; }", []),
        (
            f"run {CP}",
            'run() { "$@"; }',
            [f"""line 1 of ./lib (`run() {{ "$@"; }}`), called from line 2 of ./job (`run {CP}`)"""],
        ),
        (f"\ntrap '{CP}' EXIT", "", [f"line 3 of ./job (`trap '{CP}' EXIT`)"]),
    ],
)
def test_the_place_of_a_failure_in_a_script_that_sources_a_file(run, text, lib, places):
    assert [place for _, place in run(f". ./lib\n{text}\ntrue", lib)[1].failed_programs()] == places


@pytest.mark.parametrize("first", ["", "set -e"])
def test_a_trap_cannot_hide_the_failure_that_ends_the_script(run, first):
    assert len(failed_lines(run, f"{first}\ntrap 'exit 0' EXIT\n{CP}")) == 1
    assert failed_lines(run, f"{first}\ntrap 'echo bye' EXIT\n{CP}") == []


@pytest.mark.parametrize("action", ["'status=$?; exit 0'", "'if (($?)); then exit 0; fi'", "end"])
def test_a_trap_may_handle_the_failure_that_ends_the_script(run, action):
    assert failed_lines(run, f"end() {{ local status=$?; exit 0; }}\ntrap {action} EXIT\n{CP}") == []


def test_a_trap_is_not_the_end_of_a_script(run):
    assert len(failed_lines(run, f"#!/bin/bash\ntrap '{CP}' EXIT")) == 1
