"""Records the exception of a failed call, and rebuilds it for the first run and for each replay.

A rebuilt exception is an instance of both its original class and `OperationError`. Rebuilding
imports no module and runs no constructor.
"""

from __future__ import annotations

import builtins
import json
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Union, cast

from ._json import encode
from ._typed import find, name_of, pack, unpack
from .errors import OperationError

ErrorTypes = Union[type[Exception], Iterable[type[Exception]]]
"""One exception class, or several."""

CAUSES_MAX = 4
DATA_BYTES_MAX = 4096
ERROR_CHARACTERS_MAX = 2000
GROUP: Any = getattr(builtins, "BaseExceptionGroup", ())


@dataclass(frozen=True)
class Declared:
    """The exception classes that the author has declared. `errors` includes `definite`."""

    errors: tuple[type[Exception], ...] = ()
    definite: tuple[type[Exception], ...] = ()

    def plus(self, errors: ErrorTypes, definite: ErrorTypes) -> Declared:
        """Returns a copy with further classes."""
        if not (errors or definite):
            return self
        more = _classes(definite)
        return Declared(_classes(errors) + more + self.errors, more + self.definite)


def _classes(types: Any) -> tuple[type[Exception], ...]:
    classes = tuple(types) if isinstance(types, Iterable) else (types,)
    if not all(isinstance(cls, type) and issubclass(cls, Exception) for cls in classes):
        raise TypeError(f"invalid error types {types!r}: pass exception classes")
    return classes


def describe(error: BaseException) -> str:
    """Returns an exception's type and message, for the node's log and dead letters."""
    text = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX]
    return text.encode(errors="replace").decode()


def leaves(error: Any) -> list[BaseException]:
    """Returns the exceptions of a task group, or else the exception itself."""
    if isinstance(error, GROUP):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]


def record(error: Exception, declared: Declared) -> tuple[dict[str, Any], Exception]:
    """Returns the fields of `once_end`, and the exception that the first run raises."""
    fields, raised = _record_one(error, declared)
    data, cause = fields["error_data"], error.__cause__
    # A cause with a broken `__str__` must not hide the call's exception.
    with suppress(Exception):
        while isinstance(cause, Exception) and len(data.get("causes", ())) < CAUSES_MAX:
            inner, _ = _record_one(cause, declared)
            causes = [*data.get("causes", ()), inner["error_data"]]
            if len(encode({**data, "causes": causes})) > DATA_BYTES_MAX:
                break
            data["causes"], cause = causes, cause.__cause__
            fields["exact"] &= inner["exact"]
    fields["exact"] &= cause is None
    return fields, raised


def _record_one(error: Exception, declared: Declared) -> tuple[dict[str, Any], Exception]:
    cls, is_definite = type(error), isinstance(error, declared.definite)
    parts = {**_attributes(error), "args": error.args, "_text": str(error)}
    stored: dict[str, Any] = {}
    for name, value in parts.items():
        with suppress(Exception):
            packed = json.loads(encode(pack(value, name, True)))
            restored = unpack(packed, name)
            if _has_same_types(value, restored):
                parts[name], stored[name] = restored, packed
    names = [name_of(base) for base in cls.__mro__ if issubclass(base, Exception)]
    data = {"classes": names, "attributes": stored}
    while stored and len(encode(data)) > DATA_BYTES_MAX:
        del stored[max(stored, key=lambda name: len(encode(stored[name])))]
    # The first run keeps the attributes that cannot be stored, such as an HTTP response.
    rebuilt = _instance(cls, parts, declared)
    is_exact = len(stored) == len(parts) and find(names[0], declared.errors) is cls
    fields = {"error_data": data, "exact": is_exact and rebuilt is not None}
    if rebuilt is not None:
        rebuilt._may_retry = not is_definite and may_retry(error)
        rebuilt.__cause__ = error.__cause__
        rebuilt.__traceback__ = error.__traceback__
    fields["effect"] = "nothing" if is_definite else "unknown"
    return fields, error if rebuilt is None else rebuilt


def rebuild(failure: OperationError, declared: Declared) -> OperationError:
    """Returns a replayed failure as its original class, or else as the nearest base class."""
    data = failure._response.get("error_data")
    if not isinstance(data, dict) or "classes" not in data:
        return failure
    rebuilt = _rebuild_one(data, failure, declared)
    if rebuilt is None:
        return failure
    outer = rebuilt
    for inner in data.get("causes", ()):
        if (cause := _rebuild_one(inner, failure, declared)) is not None:
            outer.__cause__ = cause
            outer = cause
    return rebuilt


def _rebuild_one(data: Any, failure: OperationError, declared: Declared) -> OperationError | None:
    parts = {"_text": failure._response["message"]}
    for name, packed in data["attributes"].items():
        with suppress(ValueError):
            parts[name] = unpack(packed, name)
    for name in data["classes"]:
        rebuilt = _instance(find(name, declared.errors), parts, declared)
        if rebuilt is not None:
            rebuilt._may_retry = failure.retry
            rebuilt._lost_class = None if name == data["classes"][0] else data["classes"][0]
            return rebuilt
    return None


def may_retry(error: BaseException) -> bool:
    """Returns whether another attempt can avoid this error of an operation."""
    return not isinstance(error, OperationError) or error._may_retry


def _has_same_types(value: Any, restored: Any) -> bool:
    """Returns false if a subclass of `dict`, `list` or `str` has lost its class."""
    if type(value) is not type(restored):
        return False
    if isinstance(value, dict):
        return all(_has_same_types(item, restored[key]) for key, item in value.items())
    return not isinstance(value, (list, tuple)) or all(map(_has_same_types, value, restored))


def _attributes(error: Exception) -> dict[str, Any]:
    """Returns the instance's attributes, including slots such as `OSError.errno`."""
    found = dict(vars(error))
    for base in type(error).__mro__:
        for name, slot in vars(base).items():
            if isinstance(slot, MemberDescriptorType) and not name.startswith("__"):
                with suppress(AttributeError):
                    found[name] = slot.__get__(error)
    return found


def _instance(cls: Any, parts: dict[str, Any], declared: Declared) -> OperationError | None:
    """Returns `None` if the class cannot be instantiated safely, like some extension types."""
    if not (isinstance(cls, type) and issubclass(cls, Exception)):
        return None
    bases = [base for base in cls.__mro__ if issubclass(base, BaseException)]
    # The hook could register the subclass in place of the original.
    has_hook = any("__init_subclass__" in vars(base) for base in bases)
    if has_hook and not issubclass(cls, declared.errors):
        return None
    try:
        builtin: Any = next(base for base in bases if base.__module__ == "builtins")
        instance: OperationError = builtin.__new__(_combined(cast(Any, cls)))
        for name, value in parts.items():
            if name == "args" or isinstance(getattr(cls, name, None), MemberDescriptorType):
                BaseException.__setattr__(instance, name, value)
            else:
                vars(instance)[name] = value
    except Exception:
        return None
    return instance


@lru_cache(maxsize=256)
def _combined(cls: Any) -> type:
    def missing(self: Any, name: str) -> Any:
        # The class may delegate to an attribute that was not stored.
        with suppress(Exception):
            return cls.__getattr__(self, name)
        raise AttributeError(f"the recorded {cls.__name__} has no attribute {name!r}")

    bases: tuple[type, ...] = (cls, OperationError)
    if issubclass(cls, OperationError):
        bases = (cls,)
    elif issubclass(OperationError, cls):
        bases = (OperationError,)
    members = {
        "__module__": cls.__module__,
        "__qualname__": cls.__qualname__,
        "__str__": lambda self: vars(self).get("_text") or cls.__str__(self),
        "__getattr__": missing,
        "__setattr__": BaseException.__setattr__,
    }
    return type(cls.__name__, bases, members)
