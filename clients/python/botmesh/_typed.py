"""Converts the results of recorded calls to JSON and back.

JSON data is stored unchanged. Any other value is stored as `{"$botmesh": class, "value": data}`.
"""

from __future__ import annotations

import base64
import dataclasses
import json
import sys
import types
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal
from enum import Enum
from pathlib import Path
from typing import Any, Union, get_args, get_origin, get_type_hints
from uuid import UUID
from zoneinfo import ZoneInfo

from ._json import DEPTH_MAX, UnstorableError, check, string_keys

CLASS = "$botmesh"
UNIONS = (Union, getattr(types, "UnionType", Union))
COLLECTIONS = (list, tuple, set, frozenset)


def _write_datetime(value: datetime) -> str:
    zone = getattr(value.tzinfo, "key", None)
    return value.isoformat() + (f"[{zone}]" if zone else "")


def _read_datetime(text: str) -> datetime:
    moment, _, zone = text.removesuffix("]").partition("[")
    value = datetime.fromisoformat(moment)
    return value.astimezone(ZoneInfo(zone)) if zone else value


# `datetime` precedes its base class `date`.
SCALARS: dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
    datetime: (_write_datetime, _read_datetime),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (lambda it: [it.days, it.seconds, it.microseconds], lambda parts: timedelta(*parts)),
    Decimal: (str, lambda number: Decimal(str(number))),
    UUID: (str, UUID),
    bytes: (lambda data: base64.b64encode(data).decode(), base64.b64decode),
}


def _main_module() -> str:
    main = sys.modules["__main__"]
    spec = getattr(main, "__spec__", None)
    return str(spec.name) if spec else Path(getattr(main, "__file__", "__main__")).stem


def name_of(cls: type) -> str:
    """Returns a name for the class that is the same whether its module is run or imported."""
    module = _main_module() if cls.__module__ == "__main__" else cls.__module__
    return f"{module}:{cls.__qualname__}"


def find(name: str, declared: Any = ()) -> Any:
    """Returns a class that is already imported, or a declared one that has moved, or `None`."""
    module, _, path = name.partition(":")
    for candidate in ("__main__", module):
        found: Any = sys.modules.get(candidate)
        for part in path.split("."):
            found = getattr(found, "__dict__", {}).get(part)
        if isinstance(found, type) and name_of(found) == name:
            return found
    named = (cls for cls in declared if getattr(cls, "__name__", "") == path.rpartition(".")[2])
    return next(named, None)


def _is_model(cls: Any) -> bool:
    return hasattr(cls, "model_validate_json") and hasattr(cls, "model_dump")


def pack(value: Any, path: str, is_exact: bool = False, depth: int = 0) -> Any:
    """Returns JSON data. Unless `is_exact`, a tuple becomes a list and a key becomes a string."""
    if depth > DEPTH_MAX:
        raise UnstorableError(path, f"it is nested more than {DEPTH_MAX} levels deep")

    def inner(item: Any, step: str, is_exact: bool = is_exact) -> Any:
        return pack(item, path + step, is_exact, depth + 1)

    def typed(data: Any, cls: type | None = None) -> Any:
        return {CLASS: name_of(cls or type(value)), "value": data}

    if isinstance(value, Enum) and (is_exact or not isinstance(value, (str, int, float))):
        return typed(inner(value.value, ".value", True))
    if isinstance(value, dict):
        fields = value if is_exact else string_keys(value, path)
        pairs = [[inner(key, ""), inner(item, f"[{key!r}]")] for key, item in fields.items()]
        is_object = all(isinstance(key, str) and key != CLASS for key, _ in pairs)
        return {key: item for key, item in pairs} if is_object else typed(pairs, dict)
    if isinstance(value, COLLECTIONS if is_exact else (list, tuple)):
        items = [inner(item, f"[{at}]") for at, item in enumerate(value)]
        return typed(items) if is_exact and not isinstance(value, list) else items
    for cls, (write, _) in SCALARS.items():
        if isinstance(value, cls):
            return typed(write(value), cls)
    if dataclasses.is_dataclass(type(value)):
        names = [field.name for field in dataclasses.fields(value)]
        # `__post_init__` does not run again, so its attributes are stored too.
        names += [name for name in getattr(value, "__dict__", ()) if not name.startswith("__")]
        return typed({name: inner(getattr(value, name), f".{name}", True) for name in set(names)})
    if _is_model(type(value)):
        return typed(check(_dump_model(value, path), path))
    return check(value, path)


def about_json(value: Any, path: str = "about", depth: int = 0) -> Any:
    """Returns an input as JSON data without class names, so that a class can be renamed."""
    if depth > DEPTH_MAX:
        raise UnstorableError(path, f"it is nested more than {DEPTH_MAX} levels deep")
    if isinstance(value, Enum):
        value = value.value
    elif _is_model(type(value)):
        value = _dump_model(value, path)
    elif dataclasses.is_dataclass(type(value)):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, dict):
        return {
            check(key, path): about_json(item, f"{path}[{key!r}]", depth + 1)
            for key, item in string_keys(value, path).items()
        }
    if isinstance(value, (list, tuple)):
        return [about_json(item, f"{path}[{at}]", depth + 1) for at, item in enumerate(value)]
    if isinstance(value, Decimal):
        # 1.50 is the same price as 1.5.
        value = value.normalize(Context(prec=len(str(value))))
    for cls, (write, _) in SCALARS.items():
        if isinstance(value, cls):
            return write(value)
    return check(value, path)


def _dump_model(model: Any, path: str) -> Any:
    before, why = model.model_dump(), "the model does not accept its own JSON"
    for by_alias in (True, False):
        with suppress(ValueError):
            data = model.model_dump(mode="json", by_alias=by_alias, round_trip=True)
            after = model.model_validate_json(json.dumps(data)).model_dump()
            if after == before:
                return data
            fields = before if isinstance(before, dict) else {}
            changed = next((name for name in fields if after.get(name) != before[name]), "root")
            why = f"its field {changed!r} has another value after a conversion to JSON"
    raise UnstorableError(path, f"{why}; return only the fields that you need")


def unpack(data: Any, path: str, hint: Any = None) -> Any:
    """Reverses `pack`. `hint` supplies classes that have moved, and converts plain JSON."""
    if data is None or (hint is None and not isinstance(data, (dict, list))):
        return data
    members = get_args(hint) if get_origin(hint) in UNIONS else (hint,)
    options = {get_origin(one) or one: get_args(one) for one in members if one is not type(None)}
    cls = next(iter(options)) if len(options) == 1 else None
    if isinstance(data, dict) and CLASS in data:
        name, data = data[CLASS], data["value"]
        is_named = dataclasses.is_dataclass(cls) or _is_model(cls) or isinstance(cls, type(Enum))
        cls = find(name, options) or (cls if is_named else None)
        if cls is None:
            raise UnstorableError(path, f"the class {name} cannot be found; pass it as `returns=`")
        if cls is dict:
            keys, items = (*options.get(dict, ()), None, None)[:2]
            return {unpack(k, path, keys): unpack(v, f"{path}[{k!r}]", items) for k, v in data}
    elif cls is bytes:
        cls = None  # A plain string is not Base64.
    try:
        return _build(cls, options.get(cls, ()), data, path)
    except UnstorableError:
        raise
    except Exception as error:
        raise UnstorableError(path, f"it is not a valid {cls}: {error}") from error


def _build(cls: Any, arguments: tuple[Any, ...], data: Any, path: str) -> Any:
    cls = cls if isinstance(cls, type) else object
    if cls in SCALARS:
        return SCALARS[cls][1](data)
    if issubclass(cls, Enum):
        return cls(unpack(data, path))
    if _is_model(cls):
        return cls.model_validate_json(json.dumps(unpack(data, path), default=str))
    if dataclasses.is_dataclass(cls):
        return _build_dataclass(cls, data, path)
    if isinstance(data, dict):
        hint = arguments[1] if len(arguments) == 2 else None
        return {key: unpack(data[key], f"{path}[{key!r}]", hint) for key in sorted(data)}
    if not isinstance(data, list):
        return data
    if cls is not tuple or len(arguments) != len(data) or ... in arguments:
        arguments = (arguments[:1] or (None,)) * len(data)
    items = [unpack(item, f"{path}[{at}]", arguments[at]) for at, item in enumerate(data)]
    return getattr(cls, "_make", cls)(items) if issubclass(cls, COLLECTIONS) else items


def _build_dataclass(cls: Any, data: dict[str, Any], path: str) -> Any:
    hints: dict[str, Any] = {}
    with suppress(NameError, TypeError):
        hints = get_type_hints(cls)
    values = {name: unpack(item, f"{path}.{name}", hints.get(name)) for name, item in data.items()}
    instance = object.__new__(cls)
    for field in dataclasses.fields(cls):
        if field.name in values:
            value = values.pop(field.name)
        elif field.default_factory is not dataclasses.MISSING:
            value = field.default_factory()
        elif (value := field.default) is dataclasses.MISSING:
            raise UnstorableError(f"{path}.{field.name}", "it has no value; give it a default")
        object.__setattr__(instance, field.name, value)
    getattr(instance, "__dict__", {}).update(sorted(values.items()))
    return instance
