"""An instance with queues, a drained node, keys, and jobs in every lasting state."""

import re

SETTINGS = {
    "size": 4,
    "hosts": "node[0-3]",
    "scheduler": "simple",
    "conf": {
        "resource": {
            "noverify": True,
            "config": [
                {"hosts": "node[0-3]", "cores": "0-1"},
                {"hosts": "node[0-1]", "properties": ["batch"]},
                {"hosts": "node2", "properties": ["fast"]},
                {"hosts": "node3", "gpus": "0-1"},
            ],
        },
        # This is the order of these names in flux-core's hash table.
        "queues": {
            "debug": {"hosts": "node[2-3]", "policy": {"limits": {"job-size": {"max": {"nnodes": 1}}}}},
            "batch": {"requires": ["batch"], "policy": {"limits": {"duration": "2d"}}},
            "quick": {"parent": "debug", "policy": {"jobspec": {"defaults": {"system": {"duration": "5m"}}}}},
        },
        "policy": {"jobspec": {"defaults": {"system": {"queue": "batch", "duration": "1d"}}}},
        "site": {"name": "lab", "racks": 2, "load": 0.5, "open": True, "tags": ["a", "b"]},
    },
}

SCRIPT = """
export FLUX_URI_RESOLVE_LOCAL=t
submit() { name=$1; shift; flux kvs put id.$name=$(flux submit --cwd=/ --job-name=$name "$@" || true); }
id() { flux kvs get id.$1; }
finish() { flux job wait-event -q $(id $1) clean; }
mock=--setattr=exec.test.run_duration=1d
flux queue start --all
submit done -N2 -n3 -o cpu-affinity=off echo hello; finish done
submit failed -q debug -o cpu-affinity=off sh -c 'echo oops >&2; exit 3'; finish failed
submit timeout -t 0.1s $mock true; finish timeout
submit canceled --urgency=hold true; flux cancel -m 'not needed' $(id canceled); finish canceled
submit running -N2 -n2 $mock --wait-event=start true
flux job memo $(id running) step=3 note=hello
flux kvs put id.nested=$(flux alloc --bg --cwd=/ --job-name=nested -n1 -o cpu-affinity=off)
flux proxy $(id nested) "set -e
    cd /
    flux cancel \\$(flux submit --urgency=hold true)
    flux queue drain
    flux submit --wait-event=start $mock true
    flux submit --urgency=hold --wait-event=priority true"
submit held -q quick --urgency=hold --wait-event=priority true
submit dependent --dependency=afterok:$(id running) --wait-event=validate true
submit waiting -N2 -x --wait-event=priority true
until flux jobs -no '{sched.t_estimate}' $(id waiting) | grep -q .; do sleep 0.1; done
flux resource drain 2 bad fan
flux kvs put data.a=1 data.text='two words' data.dir.b=2 data.dir.deep.c= data.json='{"x": 1}'
flux kvs link data.a data.link
flux kvs eventlog append --timestamp=1 data.log first '{"n": 1}'
flux kvs eventlog append --timestamp=2.5 data.log second
flux setattr test.name lab
"""


def with_ids(text: str) -> str:
    """Replace ``@name`` by a command that prints the id of that job."""
    return re.sub(r"@(\w+)", r"$(flux kvs get id.\1)", text)
