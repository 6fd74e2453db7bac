"""Lines and directives of the five submission commands: their acceptance and their jobspecs.

Most lines have ``--dry-run``. The others go to a stopped queue, so that the broker judges them but no job runs.
`flux run` and `flux alloc` would wait there, so they have only dry runs.

These inputs are left out, because their result on real Flux varies:

* a bundle with an equals sign (``-xN=2``), and ``--`` as the value of an option, which depend on Flux's Python;
* a date without a time of day, which takes that from the present;
* the field ``{0!r}``, which prints an address.
"""

import json
import re
import shlex

from pytest_flux.embedded.commands.submit import nested, submit
from tests.parity.generated import submission_values as values
from tests.parity.generated.harness import Generator

TABLES = {
    command.name: [option for option in command.options if option.name not in ("help", "mock")]
    for command in (*submit.COMMANDS, *nested.COMMANDS)
}
ALL_OPTIONS = [option for _, table in sorted(TABLES.items()) for option in table]
WAITING = ("wait", "watch", "wait-event")
"""Options that would wait forever for a job in the stopped queue."""


def one_of(random, text):
    return random.choice(text.split("|"))


def argument_of(random, option, has_fields):
    pool = values.BY_OPTION.get(option.name) or values.BY_ARGUMENT.get(option.argument, values.ANY)
    if has_fields and random.random() < 0.15:
        return one_of(random, values.FIELDS)
    if random.random() < 0.03:
        return ""
    return one_of(random, pool.usual if random.random() < 0.65 else pool.unusual)


def spell(random, option, table, has_fields):
    """Return the words of an option, in one of its spellings."""
    name = f"--{option.name}"
    is_short = option.key and random.random() < 0.7
    if is_short:
        flags = [each.key for each in table if each.key and not each.argument]
        name = "-" + "".join(random.sample(flags, random.choice([0, 0, 0, 0, 0, 1, 1, 2]))) + option.key
    elif random.random() < 0.04:
        name = random.choice([name[: random.randrange(3, len(name))], name[1:], name + "s", "--" + name[2:].upper()])
    if not option.argument:
        return [name + "=1"] if random.random() < 0.02 else [name]
    if random.random() < (0.4 if option.optional else 0.01):
        return [name]
    argument = argument_of(random, option, has_fields)
    if random.random() < 0.4:
        return [name, argument]
    if is_short and (len(name) > 2 or random.random() < 0.9):
        return [name + argument]
    return [f"{name}={argument}"]


def options_of(random, command, is_dry):
    """Return some options, each as a list of words."""
    table = TABLES[command]
    short = [option for option in table if option.key]
    chosen = [random.choice(random.choice([table, table, short])) for _ in range(random.choice([1, 1, 2, 2, 3, 4]))]
    if random.random() < 0.15:
        chosen.append(random.choice(chosen))
    if random.random() < 0.03:
        chosen.append(random.choice(ALL_OPTIONS))
    if not is_dry:
        chosen = [option for option in chosen if option.name not in (*WAITING, "shuffle")]
    has_fields = command == "bulksubmit" or any(option.name in ("cc", "bcc") for option in chosen)
    options = [spell(random, option, table, has_fields) for option in chosen]
    if random.random() < (0.9 if command in ("batch", "alloc") else 0.2):
        options.insert(0, one_of(random, "-N1|-N 2|-n1|-n 2|-N2 -n4").split())
    if random.random() < 0.02:
        options.append([one_of(random, "-h|--help|--help=env|-z|-|-1|--ntasks-per-node=2|--time=5|-J|-p a|-n 2")])
    return options


def script_of(random, options):
    """Return a batch script with these options as its directives."""
    sentinel = random.choice(
        ["#flux: "] * 6 + ["# flux: ", "#FLUX: ", "#flux:", "  #flux: ", "// flux: ", "##flux: "]
    )
    lines = []
    for words in options:
        quoted = " ".join(f'"{word}"' for word in words)
        text = random.choice([shlex.join(words)] * 4 + [quoted, " ".join(words)])
        if "\n" in text:
            text = f'{words[0].partition("=")[0]}="""\n{words[-1].split("=", 1)[-1]}\n"""'.replace(
                "\n", "\n" + sentinel
            )
        if lines and random.random() < 0.3:
            lines[-1] += " " + text
        else:
            lines.append(sentinel + text + random.choice([""] * 8 + [" # a comment", " "]))
    if random.random() < 0.25:
        other = one_of(random, "|# a comment|#|set -e|#flux:|#flux: # -N9|#FLUX: -u|#SBATCH -N2|#flux: --|#flux: u")
        lines.insert(random.randrange(len(lines) + 1), other)
    first = random.choice(["#!/bin/sh"] * 20 + ["", "# no interpreter"])
    return "\n".join([first, *lines, "true", ""])


def operands_of(random, command, options):
    """Return the shell text after the options."""
    separator = "-- " if random.random() < 0.15 else ""
    if command == "batch":
        program = random.choice(["job.sh"] * 8 + ["./job.sh", "<job.sh", "<job.sh", "missing.sh"])
    else:
        program = random.choice(["true"] * 20 + ["", "''", "'echo a'"])
    arguments = []
    if random.random() < 0.3 and program not in ("", "<job.sh"):
        arguments = random.choice([["a", "b c"], ["--", "a"], ["-xN", "2"], ["--help"], [""], *options])
    if command == "bulksubmit" or (command == "submit" and random.random() < 0.2):
        arguments = [*arguments, one_of(random, random.choice(["{}", values.FIELDS]))]
    inputs = one_of(random, random.choice(["::: 1 2", values.INPUTS])) if command == "bulksubmit" else ""
    return " ".join(filter(None, [separator + program, shlex.join(arguments), inputs]))


def generate(random):
    command = random.choice([*sorted(TABLES), "batch"])
    is_dry = command in ("run", "alloc") or random.random() < 0.6
    options = options_of(random, command, is_dry)
    files = dict(values.FILES)
    operands = operands_of(random, command, options)
    if command == "batch":
        cut = random.choice([0, len(options), random.randrange(len(options) + 1)])
        files["job.sh"], options = script_of(random, options[:cut]), options[cut:]
    words = ["flux", command, *(["--dry-run"] if is_dry else []), *(word for each in options for word in each)]
    line = f"{values.VARIABLES} {shlex.join(words)} {operands}".rstrip()
    if command == "bulksubmit" and not is_dry:
        # Its dry run prints no jobspec.
        line += ' >ids && if [ -s ids ] && ! grep -qv ^ƒ ids; then flux job info -o "$(tail -1 ids)" jobspec; fi'
    named = line + files.get("job.sh", "")
    setup = [f"printf %s {shlex.quote(text)} >{name}" for name, text in files.items() if name in named]
    return ["\n".join([*setup, line])]


def verdict(steps, results):
    (result,) = results
    if result.code:
        return "rejected"
    if re.match(r"usage:|Usage:|Options provided by|.*plugins", result.stdout):
        return "help"
    lines = [without_varying(line) for line in result.stdout.splitlines()]
    return sorted(lines, key=str) if "--shuffle" in steps[0] else lines


def without_varying(line):
    """Reduce a line of output to the parts that must be equal. Parse it if it is a jobspec."""
    line = re.sub(r"ƒ\w+", "ID", line)
    # Times that are relative to the present. The absolute ones are later than 2065.
    line = re.sub(r"\b[12]\d{9}\.\d+", "TIME", line)
    if not line.startswith('{"'):
        return line
    jobspec = json.loads(line, parse_constant=str)
    system = jobspec["attributes"]["system"]
    if isinstance(system, dict) and isinstance(environment := system.get("environment"), dict):
        # Each engine passes on its own variables.
        is_inherited = re.compile(r"(?!VAR|FLUX_JOB_CC|HOME$)[A-Z_]{2}\w*|_").fullmatch
        system["environment"] = {name: value for name, value in environment.items() if not is_inherited(name)}
    return jobspec


def known_difference(steps, real, embedded):
    (script,) = steps
    if re.search("bulksubmit|--b?cc", script) and "--resources-" in script:
        return "bulksubmit accepts more"
    if re.search(r"line \d+: .*(is unexpected: quote|the # starts a comment)", embedded[0].stderr):
        return "ambiguous files are rejected"
    if "duration=-1" in script and "duration must be" in embedded[0].stderr:
        return "negative time limits"
    return None


GENERATOR = Generator(
    generate,
    verdict,
    count=200,
    settings={"size": 2, "cores": 4, "hosts": "node[0-1]"},
    prepare="flux queue stop",
    known_difference=known_difference,
)
