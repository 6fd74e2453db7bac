"""The planted bugs, by kind, and what each setting makes of them. ``docs/maintaining/corpus.rst`` shows them."""

from typing import NamedTuple

CAUGHT = "caught"
NOTICE = "notice"
"""The test passes, but the terminal summary names it."""
MISSED = "missed"
CHANCE = "chance"
CANNOT_RUN = "n/a"


class Bug(NamedTuple):
    """One replacement in a file of the project, and the test that should catch it.

    `symptom` is a pattern for the text of the failure, so that a bug does not count as caught for another reason.
    """

    name: str
    file: str
    correct: str
    wrong: str
    test: str
    symptom: str


class Row(NamedTuple):
    """The outcome with one setting at a time. On real brokers, it is that of the tests that can run there."""

    default: str
    pedantic: str
    stretch: str
    verify: str
    real: str


class Kind(NamedTuple):
    title: str
    row: Row
    bugs: list[Bug]


# fmt: off
KINDS = [
    Kind("Wrong request or command that the test asserts on", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CAUGHT), [
        Bug("minutes_for_hours", "commands.py", "{hours}h", "{hours}", "test_request", "job.time_limit =="),
        Bug("gpus_forgotten", "commands.py", ', "--gpus-per-task=1"', "", "test_request", "job.gpus"),
        Bug("name_split_at_space", "commands.py", '["convert-mesh", name]', 'f"convert-mesh {name}".split()',
            "test_convert", "call.argv =="),
        Bug("misspelled_program", "commands.py", '*options, "solver"', '*options, "solvr"', "test_submit", "solvr"),
        Bug("variable_not_passed", "commands.py", '"--env=THREADS=4", ', "", "test_convert", "THREADS"),
        Bug("exit_code_swallowed_without_fixture", "commands.py", '["convert-mesh", name]',
            '["sh", "-c", f"convert-mesh {name}; echo done"]', "test_failed_conversion_without_fixture",
            "assert not"),
    ]),
    Kind("Request that the site rejects or cannot satisfy", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CAUGHT), [
        Bug("too_long_for_default_queue", "commands.py", '"--queue=batch", ', "",
            "test_request", "CalledProcessError"),
        Bug("queue_of_another_site", "commands.py", "--queue=batch", "--queue=pbatch",
            "test_simulate", "CalledProcessError"),
        Bug("more_cores_than_a_node_has", "commands.py", "--cores-per-task=8", "--cores-per-task=16",
            "test_simulate", r"assert commands.simulate\(\)"),
    ]),
    Kind("Mishandled failure, timeout or outage that the test causes",
         Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("timeout_taken_for_success", "commands.py", 'wait(submit()) == "COMPLETED"', 'wait(submit()) != "FAILED"',
            "test_time_limit", r"assert not commands.simulate\(\)"),
        Bug("no_retry", "commands.py", "range(2)", "range(1)", "test_node_failure", r"assert commands.simulate\(\)"),
        Bug("running_taken_for_result", "commands.py", '"{result}"', '"{status}"',
            "test_simulate", r"assert commands.simulate\(\)"),
        Bug("outage_taken_for_failure", "commands.py", "pass  # Flux is down.", 'return "FAILED"',
            "test_outage", "CalledProcessError"),
        Bug("plot_after_any_result", "commands.py", "afterok", "afterany", "test_no_plot_after_failure",
            "plot.calls"),
    ]),
    Kind("Job wrapper that drops a nonzero exit code, on fake nodes", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, NOTICE), [
        Bug("exit_code_swallowed", "commands.py", '["convert-mesh", name]',
            '["sh", "-c", f"convert-mesh {name}; echo done"]', "test_failed_conversion", "assert not"),
    ]),
    Kind("Giving up after a number of polls or retries", Row(CAUGHT, CAUGHT, NOTICE, CAUGHT, CANNOT_RUN), [
        Bug("polls_are_counted", "api.py", "_poll in itertools.count()", "_poll in range(150)",
            "test_long_job", "gave up polling"),
        Bug("retries_are_counted", "api.py", "_attempt in itertools.count()", "_attempt in range(150)",
            "test_long_outage", "gave up connecting"),
    ]),
    Kind("Needing the owner's rights or ``FLUX_URI``, tested as a guest",
         Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("high_urgency", "commands.py", "*options, ", '"--urgency=20", ', "test_simulate", "CalledProcessError"),
        Bug("waitable_job", "api.py", "submit(handle, request())", "submit(handle, request(), waitable=True)",
            "test_run", "owner"),
        Bug("uri_expected_on_login_node", "api.py", "flux.Flux()", 'flux.Flux(os.environ["FLUX_URI"])',
            "test_long_job", "KeyError"),
    ]),
    Kind("Mistake in code that runs only on a login node, as a guest",
         Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("allocation_too_small", "commands.py", '"alloc", "--nodes=2"', '"alloc", "--nodes=1"',
            "test_mesh", "CalledProcessError"),
    ]),
    Kind("Needing the owner's rights, tested as the owner", Row(NOTICE, NOTICE, NOTICE, NOTICE, CANNOT_RUN), [
        Bug("high_urgency_as_owner", "commands.py", "*options, ", '"--urgency=20", ',
            "test_simulate_as_owner", "needs-owner"),
    ]),
    Kind("Race that flux-core usually lets the program win", Row(CHANCE, CAUGHT, CHANCE, CHANCE, CHANCE), [
        Bug("result_after_finish", "api.py", '"clean", raiseJobException', '"finish", raiseJobException',
            "test_run", "api.run"),
        Bug("result_after_future", "api.py", 'flux.job.event_wait(handle, future.jobid(), "clean")', "",
            "test_executor", "api.run_in_executor"),
    ]),
    Kind("Race that one process nearly always loses", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CHANCE), [
        Bug("hosts_after_submit", "api.py", 'flux.job.event_wait(handle, job, "alloc")', "",
            "test_hosts", "FileNotFoundError"),
        Bug("output_after_submit", "api.py", "wait_for_shell(handle, job)\n    return", "return",
            "test_output", "FileNotFoundError"),
        Bug("output_after_start", "api.py", '"shell.start", eventlog="guest.exec.eventlog"', '"start"',
            "test_output", "FileNotFoundError"),
        Bug("output_after_submit_in_real_time", "api.py", "wait_for_shell(handle, job)\n    return", "return",
            "test_output_in_real_time", "FileNotFoundError"),
    ]),
    Kind("Falling into one of flux-core's pitfalls", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CAUGHT), [
        Bug("removed_command", "commands.py", '"cancel", job', '"job", "cancel", job',
            "test_cancel", "CalledProcessError"),
        Bug("iso_begin_time", "commands.py", "%d %H", "%dT%H", "test_begin_time", "CalledProcessError"),
        Bug("null_directory", "api.py", "jobspec.cwd = os.getcwd()", 'jobspec.setattr("system.cwd", None)',
            "test_run", "api.run"),
        Bug("dev_stderr", "commands.py", ">&2", ">/dev/stderr", "test_log", "CalledProcessError"),
        Bug("jobs_without_job_services", "checks.py", 'personality="job"', 'personality="kvs"',
            "test_small_instance", "CalledProcessError"),
        Bug("module_left_loaded", "commands.py", 'flux("module", "remove", "monitor")', "",
            "test_monitoring", "monitor"),
        Bug("wait_trusted_in_outage", "commands.py", 'wait(done.stdout.strip()) == "COMPLETED"',
            "done.returncode == 0", "test_outage_while_waiting", r"jobs\[0\].status"),
    ]),
    Kind("Option that the site's ``flux-version`` lacks", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("option_too_new", "commands.py", "afterok", "afterstart", "test_plot", "CalledProcessError"),
    ]),
    Kind("Script: the shell's own error, failed or abandoned step", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("misspelled_command", "job.sh", "module load", "modul load", "test_script", "modul: command not found"),
        Bug("error_in_emptied_log", "job.sh", "module load", "exec >run.log 2>&1\nmodul load",
            "test_script", "modul: command not found"),
        Bug("step_larger_than_job", "job.sh", "run -N1", "run -N2", "test_script", "unsatisfiable"),
        Bug("step_not_waited_for", "job.sh", "flux run", "flux submit", "test_script", "solver"),
        Bug("write_in_read_only_directory", "job.sh", "seq 100", "seq 100 >reference/steps.txt\necho finished",
            "test_script_in_checkout", "Permission denied"),
    ]),
    Kind("Script: failed program, where bash records it", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("copy_fails_without_strict", "job.sh", "cp energy.txt", "cp energy.dat", "test_script", "cp energy.dat"),
        Bug("copy_fails_in_wrapper", "job.sh", "cp energy.txt", 'run() { "$@"; }; run cp energy.dat', "test_script",
            "cp energy.dat"),
        Bug("copy_fails", "job.sh", "cp energy.txt", "cp energy.dat", "test_script_strictly", "cp energy.dat"),
    ]),
    Kind("Script: failed command inside ``bash -c`` or ``bash <<EOF``",
         Row(NOTICE, NOTICE, NOTICE, NOTICE, CANNOT_RUN), [
        Bug("copy_fails_in_inline_shell", "job.sh", "cp energy.txt saved.txt",
            "bash <<EOF\ncp energy.dat saved.txt\necho saved\nEOF", "test_script_strictly", ""),
    ]),
    Kind("Script: failed command before a pipe, with ``&``, or in sh",
         Row(MISSED, MISSED, MISSED, MISSED, CANNOT_RUN), [
        Bug("copy_fails_before_pipe", "job.sh", "cp energy.txt saved.txt", "cat energy.dat | tee saved.txt",
            "test_script_strictly", ""),
        Bug("copy_fails_in_background", "job.sh", "cp energy.txt saved.txt", "cp energy.dat saved.txt & wait",
            "test_script_strictly", ""),
        Bug("copy_fails_in_sh", "job.sh", "cp energy.txt saved.txt", "sh -c 'cp energy.dat saved.txt; echo saved'",
            "test_script_strictly", ""),
    ]),
    Kind("Script: here-document that never ends", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("indented_end_marker", "job.sh", "\nEOF\n", "\n  EOF\n", "test_script", "here-document"),
    ]),
    Kind("Script: step with the time limit of its batch job", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("step_as_long_as_job", "job.sh", "--time-limit=150m", "--time-limit=3h", "test_script",
            "remaining instance lifetime"),
    ]),
    Kind("Job whose working directory does not exist", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CAUGHT), [
        Bug("directory_not_created", "commands.py", "os.makedirs(directory)", "", "test_convert", "ran-in-tmp"),
    ]),
    Kind("Job that runs the real program instead of its stand-in", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("program_called_by_path", "commands.py", '"gzip"', '"/bin/gzip"', "test_compress", "stand-in-bypassed"),
    ]),
    Kind("Time limit too short, in a tool that copies ``os.environ``",
         Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("seconds_for_minutes_with_copied_environment", "commands.py", "--time-limit=45m", "--time-limit=45s",
            "test_archive", "assert archiver.archive"),
    ]),
    Kind("Test whose planned fault never happens", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("fault_after_the_job", "checks.py", 'job=1, at="20m"', 'job=1, at="20h"',
            "test_node_failure", "missed-fault"),
    ]),
    Kind("Test that overlooks the job of a fixture with a wide scope", Row(NOTICE, NOTICE, NOTICE, NOTICE, NOTICE), [
        Bug("job_of_fixture_fails", "commands.py", "--cc=1-2", "--cc=0-1", "test_sweep", "fixture-jobs-omitted"),
    ]),
    Kind("Test whose marker does not reach its instance", Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CAUGHT), [
        Bug("marker_misses_fixture", "checks.py", "fixture\ndef cluster", 'fixture(scope="module")\ndef cluster',
            "test_count_nodes", "marker-ignored"),
    ]),
    Kind("Error that a fallback hides, with ``error:command-failed``",
         Row(CAUGHT, CAUGHT, CAUGHT, CAUGHT, CANNOT_RUN), [
        Bug("poll_always_fails", "commands.py", '"{state}"', '"{phase}"', "test_has_ended_without_errors",
            "command-failed"),
    ]),
    Kind("Error that a fallback hides, without that filter", Row(MISSED, MISSED, MISSED, MISSED, CANNOT_RUN), [
        Bug("poll_always_fails_without_filter", "commands.py", '"{state}"', '"{phase}"', "test_has_ended", ""),
    ]),
    Kind("Valid but wrong request that the test does not assert on", Row(MISSED, MISSED, MISSED, MISSED, MISSED), [
        Bug("misspelled_shell_option", "commands.py", "*options, ", '*options, "-o", "cpu-afinity=off", ',
            "test_request", ""),
        Bug("misspelled_directive", "job.sh", "#flux: --output", "#flux --output", "test_script", ""),
    ]),
    Kind("Using ``localhost`` to reach another node", Row(MISSED, MISSED, MISSED, MISSED, CANNOT_RUN), [
        Bug("server_on_localhost", "commands.py", '"client", host', '"client", "localhost"', "test_client", ""),
    ]),
]
# fmt: on

BUGS = {bug.name: bug for kind in KINDS for bug in kind.bugs}
KIND_OF = {bug.name: kind for kind in KINDS for bug in kind.bugs}
