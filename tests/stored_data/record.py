"""``python -m tests.stored_data.record REVISION``: add the samples that a Git revision of pytest-flux writes.

Run this for each release that changes a stored format, and never replace a sample. It needs bubblewrap and a
package index.

Jobs store their environment, user, host and paths. So the revision runs in a sandbox in which all of these are
neutral.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
SAMPLES = Path(__file__).with_name("samples")
PYTHON = f"/opt/python/bin/python3.{sys.version_info.minor}"
PASSWD = "user:x:1000:1000::/home/user:/bin/sh\n"
BOOT_ID = "00000000-0000-0000-0000-000000000000\n"

CONFIG = """\
[queues.batch]
[queues.debug]
[policy.jobspec.defaults.system]
queue = "batch"
"""
"""Stored data does not include the configuration, so the tests pass it again."""

WORKLOAD = r"""
flux queue start --all
flux run --job-name=hello sh -c 'echo hello; echo warning >&2'
flux run --job-name=long seq 2000 >/dev/null
flux run --job-name=failing sh -c 'exit 3' || test $? = 3
flux cancel $(flux submit --job-name=canceled --urgency=0 true)
flux submit --job-name=held --urgency=0 echo released
flux queue stop --queue=debug
flux submit --job-name=waiting --queue=debug echo started
flux queue disable --queue=debug --message=maintenance
flux resource drain 1 bad memory
flux kvs put sample.text=42 sample.deep.key=value
printf '\000\377\r\n' | flux kvs put --raw sample.binary=-
seq 2000 | flux kvs put --raw sample.large=-
flux kvs put --append sample.appended=one
flux kvs put --append sample.appended=two
flux kvs link sample.text sample.link
"""

TEST = """
def test_workload(flux_instance):
    flux_instance.run(["sh", "-e", "workload.sh"], check=True)
"""

SESSION = f"""
{PYTHON} -m venv /opt/venv
pip install --quiet --no-index /wheels/*.whl
start="flux-start --broker=embedded --test-size=2 --config-path=config.toml"
mkdir statedir
$start -Sstatedir=statedir sh -e workload.sh
$start -Scontent.dump=dump.tar.gz sh -e workload.sh
FLUX_CONF_DIR=$PWD/config.toml pytest --flux-broker=embedded --flux-size=2 --flux-keep=all test_workload.py
cp -R statedir dump.tar.* /samples
cp -R /tmp/flux-*/ /samples/kept
"""


def build_wheels(revision, scratch):
    source, wheels = scratch / "source.tar", scratch / "wheels"
    subprocess.run(["git", "archive", "--prefix=source/", "-o", source, revision], cwd=ROOT, check=True)
    subprocess.run([sys.executable, "-m", "pip", "wheel", "--quiet", "--wheel-dir", wheels, source], check=True)
    return wheels


def write_files(directory, files):
    directory.mkdir()
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


def record(revision, scratch):
    """Return a directory with the samples."""
    home = write_files(scratch / "home", {"config.toml": CONFIG, "workload.sh": WORKLOAD, "test_workload.py": TEST})
    etc = write_files(scratch / "etc", {"passwd": PASSWD, "boot_id": BOOT_ID})
    samples = write_files(scratch / "samples", {})
    argv = ["bwrap", "--unshare-all", "--die-with-parent", "--hostname", "example", "--uid", "1000", "--gid", "1000"]
    for path in ("/usr", "/bin", "/lib", "/lib64"):
        argv += ["--ro-bind-try", path, path]
    argv += ["--ro-bind", sys.base_prefix, "/opt/python"]
    argv += ["--proc", "/proc", "--dev", "/dev", "--tmpfs", "/tmp", "--ro-bind", etc, "/etc"]
    argv += ["--ro-bind", etc / "boot_id", "/proc/sys/kernel/random/boot_id"]
    argv += ["--ro-bind", build_wheels(revision, scratch), "/wheels", "--bind", samples, "/samples"]
    argv += ["--bind", home, "/home/user", "--chdir", "/home/user"]
    environ = {"PATH": "/opt/venv/bin:/usr/bin:/bin", "HOME": "/home/user", "LANG": "C.UTF-8"}
    subprocess.run([*argv, "sh", "-exc", SESSION], env=environ, stdin=subprocess.DEVNULL, check=True, timeout=600)
    return samples


def main():
    if len(sys.argv) != 2:
        sys.exit("usage: python -m tests.stored_data.record REVISION")
    revision = sys.argv[1]
    if (SAMPLES / revision).exists():
        sys.exit(f"{SAMPLES / revision} exists, and samples are never replaced")
    with tempfile.TemporaryDirectory() as scratch:
        shutil.copytree(record(revision, Path(scratch)), SAMPLES / revision, symlinks=True)


if __name__ == "__main__":
    main()
