"""Tell ``link_guard.py`` whether a function of ``os`` acts on a link itself, or on its target.

Audit events omit ``follow_symlinks``, and ``os.lchown()`` raises the same event as ``os.chown()``. So we wrap these
functions, and calls that leave the target alone go through a frame that the hook recognizes. A call that bypasses the
wrappers counts as following the link, which is the safe mistake. Like the hook, the wrappers are never removed.
"""

from __future__ import annotations

import sys
from functools import update_wrapper
from types import BuiltinFunctionType, FrameType, ModuleType

_FUNCTIONS = ("chmod", "chown", "lchown", "link", "removexattr", "setxattr", "utime")


class _Wrapper:
    """Stands in for a built-in function, also in later tests that have no sandbox.

    A plain function would become a method inside a class, and get another kind of mock from ``autospec``.
    A wrapper equals its original, but ``is`` and ``type()`` tell them apart.
    """

    # pyfakefs and inspect ask isinstance().
    __class__ = BuiltinFunctionType  # type: ignore[assignment]

    def __init__(self, function: BuiltinFunctionType) -> None:
        self._function = function
        update_wrapper(self, function)
        # pickle expects to find us in this module.
        self.__module__ = "os"

    def __call__(self, /, *arguments: object, **options: object) -> object:
        __tracebackhide__ = True
        if options.get("follow_symlinks", self._function.__name__ != "lchown"):
            return self._function(*arguments, **options)
        return _call_on_link(self._function, *arguments, **options)

    def __eq__(self, other: object) -> bool:
        # shutil looks for us in sets such as os.supports_follow_symlinks.
        return other is self or other is self._function

    def __hash__(self) -> int:
        return hash(self._function)

    def __reduce__(self) -> str:
        return self._function.__name__

    def __getattr__(self, name: str) -> object:
        return getattr(self._function, name)

    def __repr__(self) -> str:
        return repr(self._function)


def _call_on_link(function: BuiltinFunctionType, /, *arguments: object, **options: object) -> object:
    __tracebackhide__ = True
    return function(*arguments, **options)


def wrap_functions() -> None:
    """Wrap those functions that neither we nor the test have replaced, also where a module has imported them."""
    present = vars(sys.modules["os"])
    built_in = [present[name] for name in _FUNCTIONS if type(present.get(name)) is BuiltinFunctionType]
    # A test's replacement may be a built-in function too, such as print().
    wrappers = {each: _Wrapper(each) for each in built_in if each.__name__ in _FUNCTIONS}
    if not wrappers:
        return
    for name, module in list(sys.modules.items()):
        # Any access to a lazy module, which has another type, would load it.
        if type(module) is ModuleType and name != "posix":
            for key, value in list(vars(module).items()):
                if type(value) is BuiltinFunctionType and value in wrappers:
                    setattr(module, key, wrappers[value])


def acts_on_link(caller: FrameType | None) -> bool:
    """Whether the operation that ``caller`` has started leaves the target of a link alone."""
    return caller is not None and caller.f_code is _call_on_link.__code__
