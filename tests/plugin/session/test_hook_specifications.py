"""Each implementation and call of a ``pytest_flux_*`` hook matches its specification.

pytest checks the names of hooks before most of our plugins are registered, so it ignores a misspelled one. To mypy,
the arguments of a hook call are untyped.
"""

import ast
import inspect
import re
from pathlib import Path

import pytest_flux
from pytest_flux.plugin import events, hooks

PACKAGE = Path(pytest_flux.__file__).parent
HOOK = re.compile(r"pytest_flux_\w*")
SPECS = {
    name: set(inspect.signature(function).parameters)
    for name, function in (vars(hooks) | vars(events)).items()
    if HOOK.fullmatch(name)
}
NOT_HOOKS = {"pytest_flux_environ", "pytest_flux_host_names"}


def find_uses(path):
    """Yield the node, kind, hook name and argument names of each use of a name that may be a hook's."""
    nodes = list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    parents = {child: node for node in nodes for child in ast.iter_child_nodes(node)}
    for node, parent in parents.items():
        if isinstance(node, ast.FunctionDef):
            options = [each for call in node.decorator_list for each in getattr(call, "keywords", ())]
            name = next((each.value.value for each in options if each.arg == "specname"), node.name)
            yield node, "implementation", name, parameters(node)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) and HOOK.fullmatch(node.id):
            # An alias, such as `pytest_flux_close = finish`, of a function in the same module or class.
            named = [each for each in parents[parent].body if getattr(each, "name", "") == ast.unparse(parent.value)]
            if named:
                yield node, "implementation", node.id, parameters(named[0])
            else:
                yield node, "indirect use", node.id, set()
        elif isinstance(node, ast.Attribute) and HOOK.fullmatch(node.attr):
            if ast.unparse(node.value) == "self" or getattr(parent, "attr", "") == "get_hookimpls":
                yield node, "mention", node.attr, set()
            elif isinstance(parent, ast.Call) and parent.func is node:
                yield node, "call", node.attr, arguments(parent.args, parent.keywords)
            elif isinstance(parent, ast.Call) and ast.unparse(parent.func) == "call_each":
                yield node, "call", node.attr, arguments(parent.args[1:], parent.keywords)
            else:
                yield node, "indirect use", node.attr, set()
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node.value not in NOT_HOOKS:
            # debuggers.py recognizes a stack frame by a hook's name. Any other string could reach getattr().
            is_mention = path.name == "debuggers.py" or getattr(parent, "arg", "") == "specname"
            yield node, "mention" if is_mention else "indirect use", node.value, set()


def parameters(function):
    return {each.arg for each in ast.walk(function.args) if isinstance(each, ast.arg)} - {"self"}


def arguments(positional, keywords):
    return {each.arg or ast.unparse(each) for each in keywords} | {"<positional>" for _ in positional}


def test_implementations_and_calls_match_their_specifications():
    problems, found = [], {"implementation": set(), "call": set(), "mention": set()}
    for path in sorted(PACKAGE.rglob("*.py")):
        if path in (Path(hooks.__file__), Path(events.__file__)) or b"pytest_flux_" not in path.read_bytes():
            continue
        for node, kind, name, given in find_uses(path):
            if not HOOK.fullmatch(name):
                continue
            where = f"{path.relative_to(PACKAGE.parent)}:{node.lineno}: {kind} of {name}"
            if kind == "indirect use":
                problems.append(f"{where}: cannot be checked; define or call the hook directly")
            elif name not in SPECS:
                problems.append(f"{where}: no such hook in plugin/hooks.py or plugin/events.py")
            elif given - SPECS[name] or (kind == "call" and given != SPECS[name]):
                problems.append(f"{where}: got {sorted(given)}, but the hook takes {sorted(SPECS[name])}")
            else:
                found[kind].add(name)
    assert not problems, "\n".join(problems)
    assert found["call"] == set(SPECS)
    assert found["implementation"] >= set(filter(HOOK.fullmatch, vars(events)))
