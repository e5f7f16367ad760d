# SPDX-License-Identifier: Apache-2.0
r"""Remote process references in the three formats that Partisan supports.

| of          | `improper_list`, the default     | `tuple`                                             | `uri`                               |
| ----------- | -------------------------------- | --------------------------------------------------- | ----------------------------------- |
| a process   | `[Node\|<<"#Pid<0.1.0>">>]`      | `{partisan_remote_ref,Node,{encoded_pid,"<0.1.0>"}}` | `<<"partisan:pid:Node:0.1.0">>`     |
| a reference | `[Node\|<<"#Ref<0.1.2.3>">>]`    | `{..., {encoded_ref,"#Ref<0.1.2.3>"}}`              | `<<"partisan:ref:Node:0.1.2.3">>`   |
| a name      | `[Node\|<<"#Namesink">>]`        | `{..., {encoded_name,"sink"}}`                      | `<<"partisan:name:Node:sink">>`     |

An alias is a reference prefixed with the atom `alias`: `[alias,Node|<<"#Ref<0.1.2.3>">>]`. A
message's destination omits the node: `{encoded_pid,"<0.1.0>"}`.
"""  # noqa: E501 - a table

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple, cast

from heliograph._util.public_classes import set_module
from heliograph.erlang._terms import Atom, ImproperList, Term, value

type RefKind = Literal["pid", "ref", "name"]
type RefFormat = Literal["improper_list", "tuple", "uri"]

_TAG: Final = Atom("partisan_remote_ref")
_ALIAS: Final = Atom("alias")
_ENCODED: Final[dict[str, Atom]] = {
    "pid": Atom("encoded_pid"),
    "ref": Atom("encoded_ref"),
    "name": Atom("encoded_name"),
}
_PID: Final = r"[0-9]{1,10}(?:\.[0-9]{1,10}){2}"
_REF: Final = r"[0-9]{1,10}(?:\.[0-9]{1,10}){1,5}"
_NUMBERS: Final[dict[str, re.Pattern[str]]] = {"pid": re.compile(_PID), "ref": re.compile(_REF)}
_URI: Final = re.compile(r"partisan:(pid|ref|name):([^:]+):([^:]*)(:.*)?", re.DOTALL)
_BINARY: Final = re.compile(rf"#(?:Pid<({_PID})>|Ref<({_REF})>|Name(.{{1,255}}))", re.DOTALL)
# The character that starts a URI's padding. Erlang Partisan writes it as `$\31`, in octal.
_PADDING: Final = "\31"
URI_DELIMITERS: Final = frozenset({":", _PADDING})
"""The characters that end a name in the URI format, which has no way to escape them."""


class Target(NamedTuple):
    """A message's destination within a node."""

    kind: RefKind
    id: str
    """A registered name, or the numbers of a process or reference: `0.151.0`."""

    def term(self) -> Term:
        """Return the destination in wire format. A registered name becomes an atom."""
        if self.kind == "name":
            return Atom(self.id)
        return _to_encoded(self.kind, self.id)


@set_module("heliograph.partisan")
@value
class RemoteRef:
    """A process, reference or registered name on any node.

    Raises:
        ValueError: The kind or the numeric ID is invalid, or the name is empty or too long.
    """

    node: Atom
    kind: RefKind
    id: str
    """The registered name, or the numbers between the angle brackets: `0.151.0`."""
    alias: bool = False
    """Whether the reference is an alias, which serves as a one-time reply address."""

    def __post_init__(self) -> None:
        _validate(self.kind, self.id)
        if type(self.node) is not Atom:  # a plain string would be sent as a binary
            object.__setattr__(self, "node", Atom(self.node))

    def term(self, form: RefFormat = "improper_list") -> Term:
        """Return the reference in wire format."""
        if form == "improper_list":
            elements = (_ALIAS, self.node) if self.alias else (self.node,)
            return ImproperList(elements, _format_bracketed(self.kind, self.id, "#Pid").encode())
        term: Term
        if form == "tuple":
            term = (_TAG, self.node, _to_encoded(self.kind, self.id))
        else:
            term = f"partisan:{self.kind}:{self.node}:{self.id}".encode()
        return ImproperList((_ALIAS,), term) if self.alias else term

    def padded(self, padding: str) -> bytes:
        """Return the URI format with trailing padding, which the receiver strips."""
        uri = f"partisan:{self.kind}:{self.node}:{self.id}"
        return f"{uri}{_PADDING}{padding}".encode()

    @property
    def target(self) -> Target:
        """The reference without its node."""
        return Target(self.kind, self.id)

    @classmethod
    def parse(cls, term: Term) -> RemoteRef:
        """Parse a reference in any of the three formats.

        Raises:
            ValueError: The term is not a valid reference.
        """
        if isinstance(term, ImproperList):  # a `match` statement would take twice as long
            *alias, node = term.elements
            if node == _ALIAS and not alias:
                inner_ref = cls.parse(term.tail)
                return cls(inner_ref.node, inner_ref.kind, inner_ref.id, alias=True)
            if alias in ([], [_ALIAS]) and isinstance(node, Atom) and isinstance(term.tail, bytes):
                return _from_binary(node, term.tail, alias=bool(alias))
        match term:
            case ("partisan_remote_ref", Atom(node), encoded):
                return cls(node, *_from_encoded(encoded))
            case bytes(uri):
                return _from_uri(uri)
            case _:
                raise ValueError("not a remote reference")


def alias_term(node: Atom, numbers: str) -> Term:
    """Return an alias in the default format. Unlike `RemoteRef`, this doesn't validate it."""
    return ImproperList((_ALIAS, node), f"#Ref<{numbers}>".encode())


def target(destination: Term) -> Target | None:
    """Parse a message's destination, or return None if it is not a supported one.

    Registered names and remote references, with or without a node, are supported. Registry
    lookups (`{global, Name}` and `{via, Module, Name}`) are not.
    """
    if isinstance(destination, Atom):
        return Target("name", destination)
    if type(destination) is Target:
        return destination
    try:
        match destination:
            case (_, _):
                return Target(*_from_encoded(destination))
            case _:
                return RemoteRef.parse(destination).target
    except ValueError:
        return None


def _validate(kind: RefKind, text: str) -> None:
    if kind == "name":
        if not 1 <= len(text) <= 255:
            raise ValueError(f"a registered name must have 1 to 255 characters, got {len(text)}")
    elif kind not in _NUMBERS:
        raise ValueError(f"invalid kind {kind!r}: expected 'pid', 'ref' or 'name'")
    elif not _NUMBERS[kind].fullmatch(text):
        raise ValueError(f"invalid {kind} ID: {text[:80]!r}")


def _format_bracketed(kind: RefKind, text: str, pid_prefix: str) -> str:
    if kind == "name":
        return f"#Name{text}"
    return f"#Ref<{text}>" if kind == "ref" else f"{pid_prefix}<{text}>"


def _to_encoded(kind: RefKind, text: str) -> tuple[Atom, list[int]]:
    return _ENCODED[kind], [
        *map(ord, text if kind == "name" else _format_bracketed(kind, text, ""))
    ]


def _from_encoded(term: Term) -> tuple[RefKind, str]:
    match term:
        case ("encoded_pid", list(points)):
            kind, text = "pid", f"#Pid{_decode_string(points)}"
        case ("encoded_ref", list(points)):
            kind, text = "ref", _decode_string(points)
        case ("encoded_name", list(points)):
            kind, text = "name", f"#Name{_decode_string(points)}"
        case _:
            raise ValueError("not an encoded process, reference or name")
    parts = _split(text)
    if parts[0] != kind:
        raise ValueError(f"not an encoded {kind}")
    return parts


def _decode_string(points: list[Any]) -> str:
    try:
        return "".join(map(chr, points))
    except TypeError, OverflowError:
        raise ValueError("invalid character list") from None


@lru_cache(maxsize=4096)  # the same references recur frequently
def _split(text: str) -> tuple[RefKind, str]:
    match = _BINARY.fullmatch(text)
    if match is None:
        raise ValueError("expected #Pid<...>, #Ref<...> or #Name...")
    pid, ref, name = match.groups()
    if pid is not None:
        return "pid", pid
    return ("ref", ref) if ref is not None else ("name", name)


@lru_cache(maxsize=4096)  # a node reuses the reply addresses of its requests
def _from_binary(node: Atom, binary: bytes, *, alias: bool) -> RemoteRef:
    return RemoteRef(node, *_split(binary.decode()), alias)


def _from_uri(uri: bytes) -> RemoteRef:
    text, _, _ = uri.decode().partition(_PADDING)
    match = _URI.fullmatch(text)
    if match is None:
        raise ValueError("not the URI of a remote reference")
    kind, node, rest = match[1], match[2], match[3]
    return RemoteRef(Atom(node), cast("RefKind", kind), rest)
