# SPDX-License-Identifier: Apache-2.0
"""Finds the values that follow a secret name or a sensitive key in free text.

One pattern finds every name, as in `token=x` or `"password": "x"`. Once the name is classified, a
second pattern finds the end of its value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from io import StringIO
from typing import Final, Literal

from heliograph._secret_patterns.urls import REDACTED, find_all, is_allowed, is_secret
from heliograph._util.lazy_patterns import lazy_pattern

type Syntax = Literal["text", "python", "sql"]
"""In Python and SQL, the value after a name is only masked if it is a literal."""

# The possessive quantifiers `*+` and `++` never backtrack. A group must repeat possessively, or
# `re` keeps a frame for each repetition, which takes over a hundred times the text's size.

# Values. These patterns are matched right after a secret name, to find the end of its value.
# A string literal, which may be truncated. Its quotes are escaped if it is inside another literal.
_QUOTED: Final = (
    r"""[bru]?(?:"(?:[^"\\]++|\\.)*+"?|'(?:[^'\\]++|\\.)*+'?"""
    r"""|\\++"(?:[^\\]++|\\++[^"])*+(?:\\++")?|\\++'(?:[^\\]++|\\++[^'])*+(?:\\++')?)"""
)
# Punctuation only ends an unquoted value where it looks like a separator, since passwords have it.
UNQUOTED: Final = r"""(?:[^\s&;,"']++|[;,"'](?=[^\s&;,"')\]}>])(?![\w.-]++=))++"""
# A mask that ends a quoted or bracketed text. Masking it again would take what follows with it.
MASKED: Final = r"""\*{3}[\\"')\]}>]++(?:(?<=\\)[nr]|(?!\w))"""
_MASKED: Final = lazy_pattern(MASKED)
# `['x']` or `Secret('x')`, up to the first closing bracket or line break. A run of backslashes is
# consumed as a whole, because `_QUOTED` would otherwise rescan it from each position.
_BRACKETED: Final = rf"""\w*+[\[({{](?:{_QUOTED}|\\++|[^\])}}"'\n])*+[\])}}]?"""
# The authentication scheme in a value such as `Token x`.
_AUTH_SCHEME: Final = r"(?i:bearer|basic|token|jwt|api-?key|negotiate|ntlm) ++"
_TRIPLE_QUOTED: Final = r"""[bru]?(?P<quotes>"{3}|'{3})(?s:.*?)(?:(?P=quotes)|\Z)"""
# The `str = ` of `password: str = 'x'`.
_ANNOTATION: Final = r"\w++ = "
_ASSIGNED_VALUE: Final = lazy_pattern(
    r'(?:(?<=":)|(?<=": ))\d++(?=})'  # a number that ends a JSON object
    rf"|(?:{_ANNOTATION})?(?:{_TRIPLE_QUOTED}|{_QUOTED})"
    rf"|(?:{_AUTH_SCHEME})?(?:{_BRACKETED})?(?:{UNQUOTED})?"
)
# A cookie header or a digest consists of several values, so it extends to the end of the line.
_HEADER_NAMES: Final = ("authorization", "cookie")
_HEADER_VALUE: Final = lazy_pattern(
    rf"(?:{_QUOTED}|{_BRACKETED})(?:[=;][^\r\n]*)?"  # more cookies follow `cart[0]=1`
    rf'|{_AUTH_SCHEME}(?!"|[\w-]++="?\w){UNQUOTED}'  # one token, unlike `Token id=1, key=x`
    # Prose, as in `authorization: declined, order=17`. A cookie without a value looks the same.
    r"|(?:(?i:(?<=authorization: )|(?<=authorization=))[a-z]++|\*++)(?= \(|, )"
    r"|\*++(?![^\s&])|[^\r\n]*"
)
# `?`, `%s`, `%(name)s`, `$1` or `:name`, which stand in for the secret.
_SQL_PLACEHOLDER: Final = lazy_pattern(
    r"(?:\?|%s|%\(\w++\)s|\$\d++|:[a-z_]\w*+)(?:::\w++)?(?![^\s,)])"
)
# Two columns that are compared or assigned, in a message that quotes SQL.
_SQL_KEYWORD: Final = lazy_pattern(r"(?i)(?<=\bwhere )|(?<=\b(?:and|set) )|(?<=\bo[nr] )")
_SQL_COLUMNS: Final = lazy_pattern(r"[\w.]++ = [A-Za-z_]\w*+\.[A-Za-z_]\w*+(?![^\s,;)])")
# The rest of the padding in Base64, whose letters may spell a secret name.
_PADDING: Final = lazy_pattern(r"""(?<==)=(?![^\s,"'])""")
# These only show whether there is a secret.
_FLAG: Final = lazy_pattern(r"(?:[Tt]rue|[Ff]alse|None|null|NULL)(?=[,;]?(?:\s|\Z)|[)\]}]|,\")")
# `auth:8080`, a file's line, or the custom method in `/v1/token:refresh`.
_PORT: Final = lazy_pattern(r"[\w.-]++:\d{1,5}+(?![^\s/:,)'\"])")
_CUSTOM_METHOD: Final = lazy_pattern(r"(?<=/)[\w.-]++:[a-z][A-Za-z]*+(?![^\s?'\"])")
_AWS_SECRET_NAME: Final = lazy_pattern(r"(?<=:\d{12}:)secret:")  # the end of an ARN
# The values of these names can look like a port or a method.
_PASSWORD_NAME: Final = lazy_pattern(r"(?i)(?:pass(?:word|wd|code)?|pwd|otp|cv[cv])$")
# Outside a URL, these are more likely to name a numeric secret than a host.
_KEY_NAME: Final = lazy_pattern(r"(?i)(?:key|secret|token)$")
# In SQL or Python, a string or a number, unlike a placeholder, an expression or `"table"."column"`.
_LITERAL: Final = lazy_pattern(
    rf"""(?!"\w++"\.")(?:{_ANNOTATION})?(?:{_TRIPLE_QUOTED}|[ENXenx]?(?:{_QUOTED})++|\d{{3,}}+\b)"""
)
# In a statement, a call such as `crypt('x')` or a document such as `{"$eq": "x"}`.
_SQL_BRACKETS: Final = lazy_pattern(_BRACKETED)
# A string literal's opening quote, content and closing quote.
STRING_LITERAL: Final = lazy_pattern(r"""(["'])((?:(?!\1)[^\\]|\\.)*+)(\1?)""")
# The start of an error's text, as in `jwt.ExpiredSignatureError: Signature has expired`.
_EXCEPTION_LABEL: Final = lazy_pattern(r"(?:[A-Z][A-Za-z0-9]*)?(?:Error|Exception): +")
# A single word with a digit, up to the end of the line. It may be the token that was rejected.
_LONE_IDENTIFIER: Final = lazy_pattern(r"(?=[^\s\d]*+\d)\S{6,}+(?![^\r\n])")
# The cause in `failed to refresh token: connection refused`. A test for prose in general would
# expose the first word of a passphrase, whereas this can only expose a listed word or a status.
_CAUSE: Final = lazy_pattern(
    r"""(?xi)
    (?: (?<=token:[ ]) | (?<=tokens:[ ]) | (?<=secret:[ ]) | (?<=secrets:[ ])
      | (?<=credential:[ ]) | (?<=credentials:[ ]) )
    (?: \[Errno[ ] | [45]\d\d[ ](?-i:[A-Z])
      | (?: a | an | the | no | not | can't | cannot | could | unable | failed | invalid | unknown
          | unexpected | missing | expected | bad | connection | timeout | timed | file | permission
          | access | signature | request | server | service | network | operation | resource | host
          | too | expired
        ) [ ] ["'`]? \w
    )"""
)
_HARMLESS_VALUES: Final = (_SQL_PLACEHOLDER, _FLAG, _PADDING, _CAUSE, _MASKED)
# A language model's speed, as in `time to first token: 212 ms` or `ms/token=12.5`.
_TOKEN_RATE: Final = lazy_pattern(
    r"(?i)(?:(?<=\bfirst )|(?<=\bper )|(?<=\bms/)|(?<=\bs/))token(?:: |=)"
    r"\d{1,5}+(?:\.\d++)?(?:m?s)?(?![^\s,;)])"
)

# Any name, secret or not, up to the start of its value. Each alternative captures the name.
_NAME_BEFORE_VALUE: Final = lazy_pattern(
    r"""
    (?<![\w.-]) (?:
        (--[\w-]{1,126}+) (?: [ ]++ | ["'],[ ]?(?=["']) )   # --password x, ["--password", "x"]
        (?!["']?-)
      | ((?i:password)) [ ]++ (?=')                         # ALTER ROLE a PASSWORD 'x'
      | (
            [\w.-]++
          | (?<=["'`]) [\w.-]++ (?:[ ]\w[\w.-]*+){1,4}      # several words, if they are quoted
            (?=\\*+["'`])
        ) (?:
            [\\"'`\]]*+ [ \t]*+ (?:=>|=(?!=[ ])|:) [ \t]*+  # password=x, "password": "x"
          | \)= | %5[Dd]=                                   # (password)=(x), password%5D=x
          | \\?" (?:\r\n|\\r\\n){2}                         # a field of a multipart form
        )
    )
    | %5[Bb] ([\w.-]++) %5[Dd]=                             # a%5Bpwd%5D=x
    | [(\[] b?["'] ([\w.-]{1,128}+) ["'],[ ]?               # ("password", "x")
      (?= b?(?:"[^"]*+"?|'[^']*+'?) (?:[)\]]|\Z) )
    """,
    re.VERBOSE,
)

# The fields of a printed dictionary, and those of structlog's console output.
_PRINTED_KEY: Final = lazy_pattern(
    r"""(?P<quote>['"])(?P<key>[^'"\n]{1,128}+)(?P=quote): *+"""
    r"""|(?<!\S)(?P<words>(?:[^\s='"]{1,128}+ ){0,4}[^\s='"]{1,128}+)="""
)
# A string, or else plain text up to the next field. The end of anything else, such as a container
# or an object, can't be found reliably, so it extends to the end of the text.
_PRINTED_VALUE: Final = lazy_pattern(
    rf"(?:{_QUOTED})(?![^\s,)\]}}])"
    r"""|[^\[({<'"\n]*?(?=, b?['"][^'"]*+['"]:| [\w.-]++=|\nTraceback )|(?s:.*)"""
)
_CONTAINER_START: Final = lazy_pattern(r"[\w.]*+[\[({<]")

# The input that a pydantic error quotes, which is at most about 50 characters of its `repr`.
_REJECTED_INPUT: Final = lazy_pattern(
    r"(?s)\[type=[\w.]{1,128}+, input_value=(.{1,256}?)(?:, input_type=([\w.]++)\]|\Z)"
)
# The line with the error's location, such as `users.0.password`. Line breaks may be escaped.
_ERROR_LOCATION: Final = lazy_pattern(r"(?:\n|\\n)[ |]*+([^\s\\]{1,128}+)(?=\n|\\n)")
_SERIALIZED_START: Final = lazy_pattern(r"""b?\\*+["'][\[{]""")
_SCALAR_CLASSES: Final = frozenset({"Decimal", "UUID", "date", "datetime", "time", "timedelta"})

_MARKED: Final = re.compile(b"x+")
_MAX_NAME_LENGTH: Final = 128
_MAX_RESCAN_LENGTH: Final = 128
_MAX_CALL_LENGTH: Final = 1024  # each name in a statement may start a scan of this length

type _Range = tuple[int, int]


def find_secret_values(
    text: str, syntax: Syntax = "text", *, only_assigned: bool = False
) -> Iterator[_Range]:
    """Yield the start and end of the value after each secret name.

    Values can overlap: in `auth: password='a b'`, the first one ends in the middle of the second.

    Args:
        text: The string.
        syntax: Its language.
        only_assigned: Whether to only find `name=value`.
    """
    furthest_end = 0
    for match in _NAME_BEFORE_VALUE.finditer(text):
        start = match.end()
        if furthest_end - start > _MAX_RESCAN_LENGTH:
            continue  # otherwise, `token=token=...` would take quadratic time
        name = "".join(match.groups(""))[-_MAX_NAME_LENGTH:]  # only one group has matched
        if not _ends_with_secret(name) or _has_harmless_value(match, name):
            continue
        if only_assigned and not match[0].rstrip().endswith("="):
            continue
        pattern = _HEADER_VALUE if name.lower().endswith(_HEADER_NAMES) else _ASSIGNED_VALUE
        for value in _match_value(text, start, pattern, syntax):
            furthest_end = max(furthest_end, value.end())
            yield value.span()


def _ends_with_secret(words: str) -> bool:
    """Return whether some words are a secret name. All but the last may belong to the message."""
    last_word = words.rpartition(" ")[2]
    return is_secret(last_word) or (is_secret(words) and not is_allowed(last_word))


def _match_value(
    text: str, start: int, pattern: re.Pattern[str], syntax: Syntax
) -> list[re.Match[str]]:
    """Return the parts of a name's value to mask: all that `pattern` matches, or its literals."""
    if (value := (pattern if syntax == "text" else _LITERAL).match(text, start)) and value[0]:
        return [value]
    if syntax == "sql" and (brackets := _SQL_BRACKETS.match(text, start, start + _MAX_CALL_LENGTH)):
        return [*STRING_LITERAL.finditer(text, start, brackets.end())]
    return []


def _has_harmless_value(match: re.Match[str], name: str) -> bool:
    """Return whether what follows a secret name is a placeholder, a flag, a port or a message."""
    text = match.string
    start = match.end()
    if any(value.match(text, start) for value in _HARMLESS_VALUES):
        return True
    if _AWS_SECRET_NAME.match(text, match.start()) or _TOKEN_RATE.match(text, match.start()):
        return True
    if _SQL_KEYWORD.match(text, match.start()) and _SQL_COLUMNS.match(text, match.start()):
        return True
    if _PORT.match(text, match.start()) or _CUSTOM_METHOD.match(text, match.start()):
        is_in_url = text.endswith(("/", "@"), 0, match.start())
        return not _PASSWORD_NAME.search(name) and (is_in_url or not _KEY_NAME.search(name))
    is_error = _EXCEPTION_LABEL.fullmatch(match[0].rpartition(".")[2][-_MAX_NAME_LENGTH:])
    return is_error is not None and not _LONE_IDENTIFIER.match(text, start)


def find_sensitive_values(text: str, keys: frozenset[str], syntax: Syntax) -> Iterator[_Range]:
    """Yield the value in `key=x` and `"key": x`, but not in prose such as `Unknown key: x`."""
    end = 0
    for match in _NAME_BEFORE_VALUE.finditer(text):
        start = match.end()
        key = "".join(match.groups(""))
        is_prose = match[0].rstrip().removesuffix(":").rstrip() == key
        if start < end or key not in keys or is_prose:
            continue
        if _SQL_PLACEHOLDER.match(text, start) or _MASKED.match(text, start):
            continue
        pattern = _PRINTED_VALUE if _CONTAINER_START.match(text, start) else _ASSIGNED_VALUE
        for value in _match_value(text, start, pattern, syntax):
            end = value.end()
            if value[0] != repr(REDACTED):  # a dictionary that was masked before it was printed
                yield value.span()


def find_rejected_inputs(text: str, is_private: Callable[[str], bool]) -> Iterator[_Range]:
    """Yield the input of each pydantic error whose field is private, or that is a container.

    pydantic cuts the middle out of a container, so a secret in it may have lost its name.
    """
    previous_end = 0
    for error in _REJECTED_INPUT.finditer(text):
        value, class_name = error.groups()
        is_container = _CONTAINER_START.match(value) or _SERIALIZED_START.match(value)
        locations = find_all(_ERROR_LOCATION, text[previous_end : error.start()])
        previous_end = error.end()
        if (is_container and class_name not in _SCALAR_CLASSES) or any(
            is_private(name) for location in locations for name in location.split(".")
        ):
            yield error.span(1)


def mask_printed_fields(text: str, names: frozenset[str]) -> str:
    """Mask the fields of a printed dictionary whose keys are secret or in `names`."""
    output = StringIO()
    consumed = position = 0
    while match := _PRINTED_KEY.search(text, position):
        position = match.end()
        key = match["key"] or match["words"]
        is_hidden = key.rpartition(" ")[2] in names or _ends_with_secret(key)
        if is_hidden and (value := _PRINTED_VALUE.match(text, position)):
            quote = match["quote"] or ""
            output.write(f"{text[consumed:position]}{quote}{REDACTED}{quote}")
            consumed = position = value.end()
    return output.getvalue() + text[consumed:]


def redact_ranges(text: str, ranges: Iterable[_Range]) -> str:
    """Replace each range of a string with `REDACTED`, merging those that overlap or touch."""
    marks = bytearray(len(text))  # unlike a sorted list, this doesn't grow with the ranges
    for start, end in ranges:
        marks[start:end] = b"x" * (end - start)
    output = StringIO()
    consumed = 0
    for marked in _MARKED.finditer(marks):
        before = text[consumed : marked.start()]
        is_json_value = before.endswith(('":', '": ')) and not before.endswith(('\\":', '\\": '))
        output.write(before + (f'"{REDACTED}"' if is_json_value else REDACTED))
        consumed = marked.end()
    return output.getvalue() + text[consumed:]
