"""Tell ``link_guard.py`` whether a function of ``os`` acts on a link itself, or on its target.

Audit events omit ``follow_symlinks``, and ``os.lchown()`` raises the same event as ``os.chown()``. So we wrap these
functions, and calls that leave the target alone go through a frame that the hook recognizes. A call that bypasses the
wrappers counts as following the link, which is the safe mistake. Like the hook, the wrappers are never removed.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import wraps
from types import BuiltinFunctionType, FrameType, ModuleType

_FUNCTIONS = ("chmod", "chown", "lchown", "link", "removexattr", "setxattr", "utime")
_CAPABILITIES = ("supports_dir_fd", "supports_fd", "supports_follow_symlinks")


def wrap_functions() -> None:
    """Wrap those functions that neither we nor the test have replaced, also where a module has imported them."""
    namespace = vars(sys.modules["os"])
    wrappers = {each: _wrap(each) for each in map(namespace.get, _FUNCTIONS) if type(each) is BuiltinFunctionType}
    if not wrappers:
        return
    # shutil and others look up a function in these sets before they use its options.
    for functions in (namespace[name] for name in _CAPABILITIES):
        functions.update(wrapper for original, wrapper in wrappers.items() if original in functions)
    for name, module in list(sys.modules.items()):
        # Any access to a lazy module, which has another type, would load it.
        if type(module) is ModuleType and name != "posix":
            for key, value in list(vars(module).items()):
                if type(value) is BuiltinFunctionType and value in wrappers:
                    setattr(module, key, wrappers[value])


def acts_on_link(caller: FrameType | None) -> bool:
    """Whether the operation that ``caller`` has started leaves the target of a link alone."""
    return caller is not None and caller.f_code is _call_on_link.__code__


def _wrap(function: Callable[..., object]) -> Callable[..., object]:
    @wraps(function)
    def wrapper(*arguments: object, **options: object) -> object:
        __tracebackhide__ = True
        if options.get("follow_symlinks", function.__name__ != "lchown"):
            return function(*arguments, **options)
        return _call_on_link(function, *arguments, **options)

    # pickle finds a function by its module and name.
    wrapper.__module__ = "os"
    return wrapper


def _call_on_link(function: Callable[..., object], /, *arguments: object, **options: object) -> object:
    __tracebackhide__ = True
    return function(*arguments, **options)
