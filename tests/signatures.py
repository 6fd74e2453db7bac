"""The classes of the package that annotations name, also through aliases and imports for type checkers."""

import ast
import collections.abc
import functools
import importlib
import inspect
import re
import sys
import typing


def classes_of_function(function):
    """Yield our classes in the annotations of a function."""
    function = inspect.unwrap(function)
    yield from _classes_in(list(function.__annotations__.values()), function.__module__, function.__type_params__)


def classes_of_member(kind, name):
    """Yield our classes in the annotations of a method, property or attribute."""
    for base in filter(_is_ours, kind.__mro__):
        if name in (declared := inspect.get_annotations(base)):
            yield from _classes_in(declared[name], _home(base), base.__type_params__)
            break
        if name in vars(base):
            member = vars(base)[name]
            for wrapped in ("fget", "func", "__func__"):
                member = getattr(member, wrapped, member)
            # A generated constructor only repeats the annotations of the fields.
            if inspect.isfunction(member) and not member.__code__.co_filename.startswith("<"):
                yield from classes_of_function(member)
            break


def _is_ours(kind):
    return inspect.isclass(kind) and kind.__module__.startswith("pytest_flux")


def _classes_in(annotation, module_name, type_parameters=()):
    if isinstance(annotation, typing.ForwardRef):
        module_name = annotation.__forward_module__ or module_name
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        parameters = {each.__name__: each for each in type_parameters}
        yield from _classes_in(eval(annotation, _namespace(module_name), parameters), module_name)
    elif isinstance(annotation, typing.TypeAliasType):
        yield from _classes_in(annotation.__value__, module_name)
    elif isinstance(annotation, list):
        for each in annotation:
            yield from _classes_in(each, module_name, type_parameters)
    elif (origin := typing.get_origin(annotation)) not in (None, typing.Literal):
        yield from _classes_in([origin, *typing.get_args(annotation)], module_name)
    elif _is_ours(annotation):
        yield annotation


def _loaded_modules(package):
    """pytester removes the modules that a test has imported from ``sys.modules``, but their packages keep them."""
    for name, value in list(vars(package).items()):
        if inspect.ismodule(value) and value.__name__ == f"{package.__name__}.{name}":
            yield value
            yield from _loaded_modules(value)


@functools.cache
def _home(kind):
    """The module that defines a class. Some classes have their public module in ``__module__`` instead."""
    holders = [
        module for module in _loaded_modules(sys.modules["pytest_flux"]) if vars(module).get(kind.__name__) is kind
    ]
    definition = re.compile(rf"(?m)^class {kind.__name__}\b")
    return next(module.__name__ for module in holders if definition.search(inspect.getsource(module)))


@functools.cache
def _namespace(module_name):
    """The globals of a module as a type checker sees them."""
    module = importlib.import_module(module_name)
    names = dict(vars(module))
    for block in ast.parse(inspect.getsource(module)).body:
        if isinstance(block, ast.If) and ast.unparse(block.test) == "TYPE_CHECKING":
            for node in block.body:
                if isinstance(node, ast.ImportFrom) and node.module.startswith("pytest_flux"):
                    names.update({each.asname or each.name: _import(node.module, each.name) for each in node.names})
                elif isinstance(node, ast.ImportFrom) and node.module == "typing_extensions":
                    # Code for older Pythons names that package only for type checkers, so it need not be installed.
                    standard = vars(collections.abc) | vars(typing)
                    names.update({each.name: standard[each.name] for each in node.names})
                else:
                    exec(f"from __future__ import annotations\n{ast.unparse(node)}", names)
    return names


def _import(module_name, name):
    names = _namespace(module_name)
    return names[name] if name in names else importlib.import_module(f"{module_name}.{name}")
