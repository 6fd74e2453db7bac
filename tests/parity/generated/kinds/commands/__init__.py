"""The first-tier commands that submit nothing, on a prepared instance.

Each input is one command line, with options from the command's own table. A line that changes the instance prints the
effect and undoes it. These inputs are left out, because their result varies on real Flux or they would not finish:

* options that follow a stream, clear the log, or wait for a job that stays active;
* the task map of a mock job, which has no shell to report it;
* changes to active jobs, modules, plugins and brokers, and starting or stopping the queue in which a job waits;
* sorting by run time or by the text of an id, and cutting a line that has an id or a time.

Only the exit code counts where the output is a log, a statistic or a list of a broker's parts, and for help texts.
The order of lines does not count where several tasks print, or where ``--queue`` names several queues.
"""

from __future__ import annotations

import re
import shlex
from random import Random

from pytest_flux.embedded.commands import find_entry
from pytest_flux.embedded.commands.command import Command
from pytest_flux.embedded.commands.jobs import job
from pytest_flux.protocol.options import Option
from tests.parity.generated.harness import Generator, Result
from tests.parity.generated.kinds.commands import output, prepared
from tests.parity.generated.kinds.commands.table import ANY_VALUE, ROWS, VALUES, Row, Values


def generate(random: Random) -> list[str]:
    (row,) = random.choices(ROWS, [row.weight for row in ROWS])
    options = [
        option
        for option in _command_of(row.name).options
        if option.name and option.name not in row.omitted.split() and not option.hidden
    ]
    chosen = random.sample(options, min(len(options), random.choice([0, 1, 1, 1, 2, 2, 3])))
    words = [_spell(random, option, row) for option in chosen]
    if row.formats and random.random() < 0.6:
        words.append("-o " + shlex.quote(row.formats(random, is_cut="width" in {option.name for option in chosen})))
    arguments = [_pick(random, values) for values in row.arguments]
    line = " ".join(filter(None, ["flux", row.name, row.always, *words, *arguments]))
    if row.after:
        line = f"{row.before}{line}; code=$?; {row.after}; exit $code"
    note = row.note
    if any(option.name in row.varying.split() for option in chosen):
        note = output.ONLY_CODE
    # A nested instance names this machine in its URI, and is reached without ssh.
    return [f"export FLUX_URI_RESOLVE_LOCAL=t; {line}{note}"]


def _command_of(name: str) -> Command:
    first, *rest = name.split()
    if first == "job":
        return find_entry(rest[0], job.TABLE).load()
    command = find_entry(first).load()
    for word in rest:
        command = next(subcommand for subcommand in command.subcommands if subcommand.name == word)
    return command


def _spell(random: Random, option: Option, row: Row) -> str:
    is_short = bool(option.key) and (len(option.name) == 1 or random.random() < 0.5)
    flag = f"-{option.key}" if is_short else f"--{option.name}"
    if not option.argument or (option.optional and random.random() < 0.3):
        return flag
    value = _pick(random, row.values.get(option.name) or VALUES.get(option.name, ANY_VALUE))
    if option.optional:
        return f"--{option.name}={value}"
    return flag + random.choice([" ", "" if is_short and value != "''" else " ", " " if is_short else "="]) + value


def _pick(random: Random, values: Values) -> str:
    """One valid value, or less often a doubtful one. ``@name`` becomes the id of the job with that name."""
    choices = values.doubtful if values.doubtful and random.random() < 0.2 else values.valid
    return prepared.with_ids(random.choice(choices.split("|")))


def known_difference(steps: list[str], real: list[Result], embedded: list[Result]) -> str | None:
    (step,), (there,), (here,) = steps, real, embedded
    if there.code:
        return None
    if re.search(r"flux config set .*work\.[ .]", step):
        return "names of keys have no empty part"
    if "Invalid user -1" in here.stderr:
        return "user ids are not negative"
    if "{properties" in step and sorted(re.split(r"[,|\s]", there.stdout)) == sorted(
        re.split(r"[,|\s]", here.stdout)
    ):
        return "properties keep their order"
    return None


GENERATOR = Generator(
    generate=generate,
    verdict=output.verdict,
    count=160,
    settings=prepared.SETTINGS,
    prepare=prepared.SCRIPT,
    known_difference=known_difference,
)
