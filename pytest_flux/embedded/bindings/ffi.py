"""The object ``ffi`` of a cffi module, without cffi: the part that the Python files of ``flux-python`` use.

The Python files of flux-python (a wheel) use flux-core through two objects of a cffi module: ``lib``, which has the
functions and constants of a C library, and ``ffi``, which makes and inspects C values. They need only a small part of
cffi: they make out-parameters (``ffi.new("char *[1]")``), read strings, compare with NULL, ask which arguments of a
function are pointers, and pass Python objects through C as handles. A real cffi module cannot have functions that are
written in Python, except as callbacks. So this module has Python objects that behave in the same way:

* a ``char *`` is ``bytes``, and NULL is :data:`NULL`;
* an array, and a pointer to one value, is a list; a struct is a :class:`Struct`, which is also a pointer to itself;
* an object of the library (``flux_future_t *``) is an instance of a class that has a ``ctype``;
* a function is a Python function with a ``signature``, which is parsed when somebody asks for its type.

The library must hold a handle (``ffi.new_handle``) only by a weak reference. With a strong reference, a future and
the Python object around it would keep each other alive, and a future that the user drops would exist until the
garbage collector runs. In C there is no such problem, because a C library holds no references to Python objects.
"""

from __future__ import annotations

import math
import sys
import threading
import traceback
import weakref
from collections.abc import Callable
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


class Null:
    """The type of :data:`NULL`, the null pointer of every pointer type."""

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "<cdata 'void *' NULL>"


NULL = Null()


class CType:
    """A C type. There is one object for each name, so that ``is`` and ``==`` compare types."""

    __slots__ = ("args", "cname", "ellipsis", "kind", "result")

    def __init__(self, cname: str, kind: str) -> None:
        self.cname = cname
        self.kind = kind
        self.args: tuple[CType, ...] = ()
        self.ellipsis = False
        self.result: CType | None = None

    def __repr__(self) -> str:
        return f"<ctype '{self.cname}'>"


class _Types(dict[Any, CType]):
    """Maps type names, C values and functions to their C types. A function's type is made on first use."""

    def __missing__(self, value: Any) -> CType:
        if isinstance(value, str):
            return ctype(value)
        found = getattr(type(value), "ctype", None) or _registered.get(type(value))
        if found is None and hasattr(value, "signature"):
            found = self[value] = function_type(value.signature)
        if not isinstance(found, CType):
            raise TypeError(f"expected a 'str' or a C value, got '{type(value).__name__}'; expected a C value")
        return found


_types = _Types()

_TYPEDEFS = {
    "flux_t": "struct flux_handle",
    "flux_msg_t": "struct flux_msg",
    "flux_reactor_t": "struct flux_reactor",
    "flux_watcher_t": "struct flux_watcher",
    "flux_future_t": "struct flux_future",
    "flux_msg_handler_t": "struct flux_msg_handler",
    "flux_kvsdir_t": "struct flux_kvsdir",
    "flux_kvsitr_t": "struct flux_kvsitr",
    "flux_kvs_txn_t": "struct flux_kvs_txn",
    "flux_jobid_t": "uint64_t",
    "bool": "_Bool",
}
"""The real types behind C type names, as cffi gives them: flux-python shows signatures in its errors."""

_CALLBACKS = {
    "flux_continuation_f *": "void(*)(struct flux_future *, void *)",
    "flux_future_init_f *": "void(*)(struct flux_future *, void *)",
    "flux_msg_handler_f *": "void(*)(struct flux_handle *, struct flux_msg_handler *, struct flux_msg *, void *)",
    "flux_watcher_f *": "void(*)(struct flux_reactor *, struct flux_watcher *, int, void *)",
}
"""The real types behind the names of C function types."""


def ctype(name: str) -> CType:
    """The C type of a name; ``const`` is ignored, as in cffi."""
    found = _types.get(name)
    if found is None:
        words = [word for word in name.replace("*", " * ").split() if word != "const"]
        cname = " ".join(_TYPEDEFS.get(word, word) for word in words)
        kind = _kind_of(cname)
        cname = _CALLBACKS.get(cname, cname)
        found = _types.setdefault(cname, CType(cname, kind))
        _types[name] = found
    return found


def _kind_of(cname: str) -> str:
    if cname == "void":
        return "void"
    if cname.endswith("*"):
        return "pointer"
    if cname.endswith("]"):
        return "array"
    if cname.startswith("struct "):
        return "struct"
    return "primitive"


def function_type(signature: str) -> CType:
    """The C type of functions with a signature such as ``flux_t *, int, ... -> int``."""
    found = _types.get(signature)
    if found is None:
        arguments, _, result = signature.rpartition("->")
        names = [name.strip() for name in arguments.split(",") if name.strip()]
        kinds = tuple(ctype(name) for name in names if name != "...")
        returned = ctype(result.strip())
        ellipsis = names[-1:] == ["..."]
        shown = [kind.cname for kind in kinds]
        if ellipsis:
            shown.append("...")
        found = CType(f"{returned.cname}(*)({', '.join(shown)})", "function")
        found.args, found.ellipsis, found.result = kinds, ellipsis, returned
        _types[signature] = found
    return found


class Struct:
    """A C struct, and a pointer to it: ``p[0]`` and ``p.member`` mean the same object."""

    def __init__(self, **members: Any) -> None:
        self.__dict__.update(members)

    def __getitem__(self, index: int) -> Struct:
        if index:
            raise IndexError("a pointer to a single struct only has element 0")
        return self


_STRUCTS: dict[str, dict[str, Any]] = {
    "flux_error_t": {"text": b"\0"},
    "idset_error_t": {"text": b"\0"},
    "struct flux_match": {"typemask": 0, "matchtag": 0, "topic_glob": NULL},
    "struct flux_msg_cred": {"userid": 0, "rolemask": 0},
}


class Handle:
    """A ``void *`` for a Python object.

    The caller of ``new_handle`` must keep a reference to the handle, because the library holds only a weak one.
    """

    __slots__ = ("__weakref__", "target")
    ctype = ctype("void *")

    def __init__(self, target: object) -> None:
        self.target = target


class Callback:
    """An ``extern "Python"`` function: the wheel's Python files define it, and C calls it.

    C cannot pass on a Python exception, so cffi prints and drops exceptions of these functions. This class does the
    same for errors; KeyboardInterrupt and SystemExit are passed on.
    """

    ctype = ctype("void *")

    def __init__(self, name: str) -> None:
        self.name = name
        self.call: Callable[..., Any] | None = None

    def __call__(self, *arguments: Any) -> Any:
        """Call the Python function that was defined for this callback."""
        if self.call is None:
            raise RuntimeError(f"{self.name} is not defined")
        try:
            return self.call(*arguments)
        except Exception:  # noqa: BLE001 - see above
            print(f"Exception ignored from cffi callback {self.call!r}:", file=sys.stderr)
            traceback.print_exc()
            return None


class Argument:
    """The ``void *arg`` of a callback, held weakly if it is a :class:`Handle`."""

    __slots__ = ("_get", "_value")

    def __init__(self, value: Any) -> None:
        self._value = None
        self._get: Callable[[], Any] | None = None
        if isinstance(value, Handle):
            self._get = weakref.ref(value)
        else:
            self._value = value

    def get(self) -> Any:
        """Return the ``void *arg``; None if its :class:`Handle` no longer exists (in C, a dangling pointer)."""
        return self._value if self._get is None else self._get()


class FFI(threading.local):
    """The object ``ffi`` of a cffi module. ``errno`` is per thread, as in C."""

    NULL = NULL
    CData = object
    errno = 0

    def new(self, name: str, value: Any = None) -> Any:
        """Make a C value: an array as list or bytearray, a struct as :class:`Struct`."""
        zeros = _zeros.get(name)
        if zeros is not None:
            return zeros.copy()
        base, bracket, length = name.partition("[")
        base = base.strip()
        if not bracket:
            if not base.endswith("*"):
                raise TypeError(f"expected a pointer or array ctype, got '{name}'")
            return self._new_one(base[:-1].strip(), value)
        if base == "char":
            return _new_buffer(length, value)
        if base in _STRUCTS:
            return [Struct(**_STRUCTS[base]) for _ in range(int(length[:-1]))]
        zero: Any = 0
        if base.endswith("*"):
            zero = NULL
        elif base in ("double", "float"):
            zero = 0.0
        zeros = _zeros[name] = [zero] * int(length[:-1])
        return zeros.copy()

    def _new_one(self, name: str, value: Any) -> Any:
        if name in _STRUCTS:
            if any(isinstance(member, str) for member in (value or {}).values()):
                raise TypeError("initializer for ctype 'char *' must be a cdata pointer, not str")
            return Struct(**{**_STRUCTS[name], **(value or {})})
        if value is not None:
            return [value]
        return [NULL if name.endswith("*") else 0]

    def string(self, value: Any, maxlen: int = -1) -> bytes:
        """The bytes of a ``char *`` up to its NUL."""
        if value is NULL:
            raise RuntimeError("cannot use string() on <cdata 'char *' NULL>")
        if maxlen >= 0:
            value = value[:maxlen]
        end = value.find(b"\0")
        return bytes(value if end < 0 else value[:end])

    def buffer(self, value: Any, size: int = -1) -> Any:
        """The bytes of a memory area: all, or the first ``size``."""
        return value if size < 0 else value[:size]

    def cast(self, name: str, value: Any) -> Any:
        """Return the value unchanged: here, pointers have no type that a cast could change."""
        return value

    typeof = _types.__getitem__
    """The type of a name, a function or a C value. flux-python asks for it at each call, so it must be fast."""

    def getctype(self, value: Any) -> str:
        """The name of a type."""
        return value.cname if isinstance(value, CType) else ctype(value).cname

    def new_handle(self, value: object) -> Handle:
        """A ``void *`` for a Python object."""
        return Handle(value)

    def from_handle(self, handle: Any) -> Any:
        """The Python object of a handle."""
        if not isinstance(handle, Handle):
            raise SystemError("ffi.from_handle(): dead or bogus handle")  # noqa: TRY004 - as cffi does
        return handle.target

    def def_extern(self, name: str | None = None) -> Callable[[F], F]:
        """A decorator that defines an ``extern "Python"`` function."""

        def decorate(function: F) -> F:
            callbacks[name or function.__name__].call = function
            return function

        return decorate


_zeros: dict[str, list[Any]] = {}
"""Arrays for out-parameters by C type, made once: each call of :meth:`FFI.new` returns a copy of one."""


def _new_buffer(length: str, value: Any) -> bytearray:
    if length[:-1].strip():
        return bytearray(int(length[:-1]))
    if isinstance(value, int):
        return bytearray(value)
    if not isinstance(value, (bytes, bytearray)):
        raise TypeError(
            f"initializer for ctype 'char[]' must be a bytes or list or tuple, not {type(value).__name__}"
        )
    return bytearray(value + b"\0")


_registered: dict[type, CType] = {}


def register(kind: type, name: str) -> None:
    """Treat instances of the class ``kind`` as C objects of the type ``name``."""
    _registered[kind] = ctype(name)


CALLBACKS = (
    "message_handler_wrapper",
    "timeout_handler_wrapper",
    "fd_handler_wrapper",
    "signal_handler_wrapper",
    "continuation_callback",
    "init_callback",
)
"""The names that flux-core's cffi module declares as ``extern "Python"``."""

callbacks = {name: Callback(name) for name in CALLBACKS}

ffi = FFI()


def fail(errnum: int, result: Any = -1) -> Any:
    """Set errno, and return the value that signals an error: -1, or NULL."""
    ffi.errno = errnum
    return result


def put(target: Any, value: Any) -> None:
    """Write an out-parameter, unless the caller passed NULL."""
    if target is not NULL and target is not None:
        target[0] = value


def set_error(target: Any, message: str) -> None:
    """Write the text of a ``flux_error_t *``, unless the caller passed NULL."""
    if target is not NULL and target is not None:
        # The C array has 160 bytes.
        target[0].text = message.encode("utf-8", "surrogateescape")[:159] + b"\0"


def text(value: Any) -> str | None:
    """The text of a ``const char *`` argument, None for NULL. Raises TypeError, as cffi does, for anything else."""
    if value.__class__ is bytes or value.__class__ is bytearray:
        end = value.find(b"\0")
        return bytes(value if end < 0 else value[:end]).decode("utf-8", "surrogateescape")
    if value is NULL or value is None:
        return None
    raise TypeError(f"initializer for ctype 'char *' must be a cdata pointer, not {type(value).__name__}")


def chars(value: str) -> bytes:
    """The ``char *`` for a string."""
    return value.encode("utf-8", "surrogateescape")


_INTEGERS = {
    "int": (32, True),
    "unsigned int": (32, False),
    "uint32_t": (32, False),
    "flux_job_state_t": (32, False),
    "flux_job_result_t": (32, False),
    "uint64_t": (64, False),
    "size_t": (64, False),
    "int64_t": (64, True),
    "ssize_t": (64, True),
    "ptrdiff_t": (64, True),
}
"""The C integer types: their number of bits, and whether they are signed."""


def converter(kind: CType) -> Callable[[Any], Any] | None:
    """Return a function that checks and converts an argument, with cffi's error messages.

    Return None if the type ``kind`` needs no check.
    """
    if kind.cname == "double":
        return _real
    name, _, stars = kind.cname.partition(" *")
    if name.startswith("struct ") and kind.kind == "pointer" and name not in _STRUCTS and not stars:
        return _object_of(kind)
    if kind.cname not in _INTEGERS:
        return None
    bits, signed = _INTEGERS[kind.cname]
    least, greatest = (-1 << bits - 1, (1 << bits - 1) - 1) if signed else (0, (1 << bits) - 1)

    def convert(value: Any) -> int:
        if value.__class__ is not int:
            if isinstance(value, float) or not hasattr(value, "__int__"):
                raise TypeError("an integer is required")
            value = int(value)
        if not least <= value <= greatest:
            if value < 0 and not signed:
                raise OverflowError("can't convert negative number to unsigned")
            name = f"{bits}-bit {'' if signed else 'unsigned '}int"
            raise OverflowError(f"integer {value} does not fit '{name}'" if bits == 32 else "int too big to convert")
        return int(value)

    return convert


def _object_of(kind: CType) -> Callable[[Any], Any]:
    """Return a function that accepts only NULL and objects of the type ``kind``."""

    def convert(value: Any) -> Any:
        if getattr(value, "ctype", None) is kind or value is NULL or _registered.get(type(value)) is kind:
            return value
        raise TypeError(f"initializer for ctype '{kind.cname}' must be a cdata pointer, not {type(value).__name__}")

    return convert


def _real(value: Any) -> float:
    """Convert an argument to a ``double``. ``copysign`` rejects strings, which `float` would accept."""
    return math.copysign(value, value)
