"""Generate rows. ``machine`` holds the entries that describe the machine, which every row gets."""

import itertools
import random

from allpairspy import AllPairs

from tests.combinations.axes import AXES, BYSTANDERS, FAILURES, is_meaningful, refusal

_CANDIDATES = 1000
ALL_AXES = {**AXES, "scenario": [*AXES["scenario"], "stall"], "bystander": ["nobody", *BYSTANDERS]}


def random_rows(machine, count, seed, axes=AXES):
    """Random rows, which differ between machines. Unsupported ones are included."""
    generator = random.Random(f"{seed} {machine['machine']}")
    rows = (
        {**machine, **{axis: generator.choice(values) for axis, values in axes.items()}} for _ in itertools.count()
    )
    return list(itertools.islice(filter(is_meaningful, rows), count))


def all_pairs(machine):
    """Supported rows in which every two values meet, if they can, and one row for each refusal."""

    def as_row(values):
        return {**machine, **dict(zip(AXES, values, strict=False))}

    rows = list(map(as_row, AllPairs(list(AXES.values()), filter_func=lambda values: is_supported(as_row(values)))))
    # With a filter, allpairspy stops at the first row that adds nothing, even if pairs are missing.
    candidates = random_rows(machine, _CANDIDATES, seed=0)
    covered = set().union(*map(pairs_of, rows))
    others = [(pairs_of(row) - covered, row) for row in candidates if is_supported(row)]
    while others := [(pairs - covered, row) for pairs, row in others if pairs - covered]:
        pairs, row = max(others, key=lambda other: len(other[0]))
        covered |= pairs
        rows.append(row)
    return [*rows, *{refusal(row): row for row in candidates if refusal(row)}.values()]


def on_real_brokers(machine, count=10):
    """Rows that the installed Flux runs. Almost every other row has a value that selects the embedded broker."""
    served = {
        "broker": "auto",
        "role": "owner",
        "clock": "realtime",
        "sandbox": "unconfined",
        "scheduler": "anysched",
    }
    axes = {**AXES, **{axis: [value] for axis, value in served.items()}}
    axes["run"] = [run for run in AXES["run"] if run not in ("verify", "bad_days")]
    return [] if machine["machine"] == "no-flux" else random_rows(machine, count, seed=0, axes=axes)


def with_bystanders(rows):
    """Put each bystander into a row that passes and one that fails, and add a row in which the tests stall."""
    rows = [{**row, "bystander": "nobody"} for row in rows]
    for bystander, fails in itertools.product(BYSTANDERS, (False, True)):
        free = (row for row in rows if row["bystander"] == "nobody" and (row["scenario"] in FAILURES) == fails)
        row = next(row for row in free if is_supported({**row, "bystander": bystander}))
        row["bystander"] = bystander
        if fails:
            rows.append({**row, "scenario": "stall", "run": "plain"})
    # The tool in an allocation cancels all jobs that it can reach, so it meets each bystander that has a job.
    inside = [row for row in rows if row["scenario"] == "allocation" and row["bystander"] == "nobody"]
    for bystander in ("instance", "enclosing", "cluster"):
        for row in inside:
            if row["bystander"] == "nobody" and is_supported({**row, "bystander": bystander}):
                row["bystander"] = bystander
                break
    return rows


def is_supported(row):
    return is_meaningful(row) and not refusal(row)


def pairs_of(row):
    return set(itertools.combinations([(axis, row[axis]) for axis in AXES], 2))


def name_of(row):
    return "-".join(row[axis] for axis in ("machine", *ALL_AXES))
