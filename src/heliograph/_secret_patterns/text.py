# SPDX-License-Identifier: Apache-2.0
"""The patterns that find secrets in free text.

A secret is recognized in one of three ways:

*   By its name, as in `?token=x` or `"password": "x"`. One pattern finds every name, `is_secret`
    classifies it, and a second pattern finds the end of the value.
*   By its format, as with a JSON Web Token, a PEM key, a well-known prefix such as `ghp_`, or the
    credentials in `://user:x@host`.
*   By its position: in a path after a keyword such as `reset`, or among a statement's parameters.

The input is often controlled by a client, so every function must take linear time. Each pattern
therefore starts at a delimiter that the rest of the pattern can't consume, or always succeeds. For
speed, a slow pattern is only applied after a quick test, such as those in `clues`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final, Literal, TypeAlias
from urllib.parse import quote, unquote

from heliograph._secret_patterns import clues, urls
from heliograph._secret_patterns.urls import REDACTED, is_secret
from heliograph._util.lazy_patterns import lazy_pattern

Syntax: TypeAlias = Literal["text", "python", "sql"]
"""In Python and SQL, the value after a name is only masked if it is a literal."""

# The possessive quantifiers `*+` and `++` never backtrack.

# Values. These patterns are matched right after a secret name, to find the end of its value.
# A string literal, which may be truncated. Its quotes are escaped if it is inside another literal.
_QUOTED: Final = (
    r"""[bru]?(?:"(?:[^"\\]|\\.)*"?|'(?:[^'\\]|\\.)*'?"""
    r"""|\\++"(?:[^\\]|\\++[^"])*(?:\\++")?|\\++'(?:[^\\]|\\++[^'])*(?:\\++')?)"""
)
# Punctuation only ends an unquoted value where it looks like a separator, since passwords have it.
_UNQUOTED: Final = r"""(?:[^\s&;,"']|[;,"'](?=[^\s&;,"')\]}>])(?![\w.-]++=))+"""
# `['x']` or `Secret('x')`, up to the first closing bracket or line break. A run of backslashes is
# consumed as a whole, because `_QUOTED` would otherwise rescan it from each position.
_BRACKETED: Final = rf"""\w*+[\[({{](?:{_QUOTED}|\\++|[^\])}}"'\n])*[\])}}]?"""
# The authentication scheme in a value such as `Token x`.
_AUTH_SCHEME: Final = r"(?i:bearer|basic|token|jwt|api-?key|negotiate|ntlm) ++"
_TRIPLE_QUOTED: Final = r"""[bru]?(?P<quotes>"{3}|'{3})(?s:.*?)(?:(?P=quotes)|\Z)"""
# The `str = ` of `password: str = 'x'`.
_ANNOTATION: Final = r"\w++ = "
_ASSIGNED_VALUE: Final = lazy_pattern(
    r'(?:(?<=":)|(?<=": ))\d++(?=})'  # a number that ends a JSON object
    rf"|(?:{_ANNOTATION})?(?:{_TRIPLE_QUOTED}|{_QUOTED})"
    rf"|(?:{_AUTH_SCHEME})?(?:{_BRACKETED})?(?:{_UNQUOTED})?"
)
# A cookie header or a digest consists of several values, so it extends to the end of the line.
_HEADER_NAMES: Final = ("authorization", "cookie")
_HEADER_VALUE: Final = lazy_pattern(
    rf"(?:{_QUOTED}|{_BRACKETED})(?:[=;][^\r\n]*)?"  # more cookies follow `cart[0]=1`
    rf'|{_AUTH_SCHEME}(?!"|[\w-]++="?\w){_UNQUOTED}'  # one token, unlike `Token id=1, key=x`
    r"|\*++(?![^\s&])|[^\r\n]*"
)
# `?`, `%s`, `%(name)s`, `$1` or `:name`, which stand in for the secret.
_SQL_PLACEHOLDER: Final = lazy_pattern(
    r"(?:\?|%s|%\(\w++\)s|\$\d++|:[a-z_]\w*+)(?:::\w++)?(?![^\s,)])"
)
# Two columns that are compared or assigned, in a message that quotes SQL.
_SQL_KEYWORD: Final = lazy_pattern(r"(?i)(?<=\bwhere )|(?<=\b(?:and|set) )|(?<=\bo[nr] )")
_SQL_COLUMNS: Final = lazy_pattern(r"[\w.]++ = [A-Za-z_]\w*+\.[A-Za-z_]\w*+(?![^\s,;)])")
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
    rf"""(?!"\w++"\.")(?:{_ANNOTATION})?(?:{_TRIPLE_QUOTED}|[ENXenx]?(?:{_QUOTED})+|\d{{3,}}+\b)"""
)
# In a statement, a call such as `crypt('x')` or a document such as `{"$eq": "x"}`.
_SQL_BRACKETS: Final = lazy_pattern(_BRACKETED)
_SQL_COMMENT: Final = lazy_pattern(r"(/\*(?!\*\*))((?:[^*]|\*(?!/))*)()")  # but not `://***`
# A string literal's opening quote, content and closing quote.
_STRING_LITERAL: Final = lazy_pattern(r"""(["'])((?:(?!\1)[^\\]|\\.)*)(\1?)""")
# The start of an error's text, as in `jwt.ExpiredSignatureError: Signature has expired`.
_EXCEPTION_LABEL: Final = lazy_pattern(r"(?:[A-Z][A-Za-z0-9]*)?(?:Error|Exception): +")
# A single word with a digit, up to the end of the line. As a message, it may be the rejected token.
_LONE_IDENTIFIER: Final = lazy_pattern(r"(?=[^\s\d]*+\d)\S{6,}+(?![^\r\n])")

# Any name, secret or not, up to the start of its value. Each alternative captures the name.
_NAME_BEFORE_VALUE: Final = lazy_pattern(
    r"""
    (?<![\w.-]) (?:
        (--[\w-]++) (?: [ ]++ | ["'],[ ]?(?=["']) )         # --password x, ["--password", "x"]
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
    | [(\[] b?["'] ([\w.-]++) ["'],[ ]?                     # ("password", "x")
      (?= b?(?:"[^"]*+"|'[^']*+') [)\]] )
    """,
    re.VERBOSE,
)
# In free text, a space or a double quote ends the URL.
_PARAMETER_NAME_IN_TEXT: Final = (
    rf'{urls.NAME_START}((?:(?![\s"]){urls.NAME_CHARACTER}){{0,768}}){urls.NAME_END}'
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

# Credentials that are recognized by their format.
# They start a word, or follow an escaped line break as in JSON.
# `Bearer x` or `Basic x`, but not prose such as "Basic subscription".
_AUTH_CREDENTIALS: Final = lazy_pattern(
    r"[Bb](?:(?<!\w.)|(?<=\\[nrt].))(?i:(?:earer|asic(?! ++(?-i:[a-z]++)(?![\w+/=]))) ++"
    r"(?!authentication|authorization)([\w.~+/=|!-]{8,}))"
)
# JSON Web Tokens and Flask's session cookies start with `{"` in Base64.
_SIGNED_JSON: Final = lazy_pattern(
    r"eyJ(?:(?<![\w-]eyJ)|(?<=\\[nrt]eyJ))[\w-]{8,}+\.[\w-]++\.[\w-]*+"
)
# The API keys of OpenAI, Anthropic, Stripe, GitHub, GitLab and Slack.
_KEY_PREFIXES: Final = ("sk-", "sk_live_", "gh[oprsu]_", "github_pat_", "glpat-", "xox[bp]-")
MIN_KEY_LENGTH: Final = 20  # without the prefix
_PREFIXED_KEY: Final = lazy_pattern(
    r"(?:(?<!\w)|(?<=\\[nrt]))"
    rf"(?:(?:{'|'.join(_KEY_PREFIXES)})[A-Za-z0-9_-]{{{MIN_KEY_LENGTH},}}+"
    r"|A[KS]IA[A-Z0-9]{16}(?![A-Za-z0-9]))"  # AWS access key IDs have a fixed length
)
# These are much faster to search for, because they start with a prefix's last character.
_AFTER_KEY_PREFIX: Final = (
    rf"(?<=[a-z].)(?=[\w-]{{{MIN_KEY_LENGTH}}})(?:(?<={')|(?<='.join(_KEY_PREFIXES)}))"
)
_KEY_AFTER_HYPHEN: Final = lazy_pattern(f"-{_AFTER_KEY_PREFIX}")
_KEY_AFTER_UNDERSCORE: Final = lazy_pattern(f"_{_AFTER_KEY_PREFIX}")
# A PEM block, up to its end marker or the end of a truncated text.
_PRIVATE_KEY: Final = lazy_pattern(r"(-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----)(?:[^-]|-(?!----))*")

# Database values. The group is the prefix that stays visible.
_SQLALCHEMY_PARAMETERS: Final = lazy_pattern(r"(\[parameters: ).*")
# In SQLAlchemy's statement log.
_LOGGED_PARAMETERS: Final = lazy_pattern(
    r"(\[(?:generated in|cached since|no key|raw sql|insertmanyvalues"
    r"|caching disabled|dialect [\w+]{1,64} does not support caching)[^\]\n]{0,160}\] ).*"
)
# In the errors of PostgreSQL and asyncpg.
_VALUES_IN_ERROR: Final = lazy_pattern(
    r"(Failing row contains |portal parameter \$\d{1,5} = "
    r"|invalid input (?:syntax for type|value for enum|for query argument) [^:\n]{1,128}: ).*"
)
# A statement up to `VALUES`, its columns, and its rows up to the end of the line.
_INSERT: Final = lazy_pattern(
    r"(?i)(insert into [^\s(]{1,256}+\s*+\(([^()]*+)\)\s*+values\s*+)"
    r"((?:'[^']*+'|[(,]\s*+|[^\n])*)"
)
_SQL_STRING: Final = lazy_pattern(r"(?:'[^']*+'?)+")

# An encoded space, quote, slash, colon, equals sign, question mark, at sign or percent sign.
_ENCODED_DELIMITER: Final = lazy_pattern(r"%(?:2[0257Ff]|3[ADFadf]|40)")
# A path segment, or a parameter's name or value, with a percent-encoded character.
_ENCODED_PART: Final = lazy_pattern(r"""(?<![^\s/?&="'])[^\s/?&="'%]*+%[^\s/?&="']*+""")
_MAX_DECODINGS: Final = 2  # as for a URL in another URL's `?next=`

_COLOR_CODE: Final = lazy_pattern(r"\x1b\[[0-9;:]*+m")
_PATH_OR_ADDRESS: Final = lazy_pattern(r"[a-zA-Z0-9_./@+-]++")

_MAX_NAME_LENGTH: Final = 128
_MAX_RESCAN_LENGTH: Final = 128
_MAX_CALL_LENGTH: Final = 1024  # each name in a statement may start a scan of this length


def redact_secrets(original: str, syntax: Syntax = "text", *, decodings: int = 0) -> str:
    """Redact a string. It only loses its color codes if it contains a secret.

    Args:
        original: The string.
        syntax: Its language.
        decodings: How often the text has already been percent-decoded.
    """
    uncolored = strip_colors(original)
    text = uncolored
    if syntax != "text":
        text = _STRING_LITERAL.sub(_redact_content, text)
    if syntax == "sql":
        text = _SQL_COMMENT.sub(_redact_content, text)
    # Each rule in this block needs a delimiter, such as a colon, which a path or an address lacks.
    if not _PATH_OR_ADDRESS.fullmatch(text):
        text = _redact_delimited(text, syntax)
    if clues.may_have_one_time_link(text):
        text = urls.redact_one_time_links(text)
    if "eyJ" in text:
        text = _SIGNED_JSON.sub(REDACTED, text)
    if _may_have_prefixed_key(text):
        text = _PREFIXED_KEY.sub(REDACTED, text)
    if "%" in text and decodings < _MAX_DECODINGS and _ENCODED_DELIMITER.search(text):
        text = _ENCODED_PART.sub(partial(_redact_encoded, decodings + 1), text)
    return original if text == uncolored else text


def mask_printed_keys(text: str, keys: frozenset[str], syntax: Syntax) -> str:
    """Mask the value in `key=x` and `"key": x`, but not in prose such as `Unknown key: x`."""
    uncolored = strip_colors(text)
    if not any(map(uncolored.__contains__, keys)) or keys.isdisjoint(clues.find_names(uncolored)):
        return text
    ranges = [*_find_printed_values(uncolored, keys, syntax)]
    return _redact_ranges(uncolored, ranges) if ranges else text


def mask_printed_fields(text: str, names: frozenset[str]) -> str:
    """Mask the fields of a printed dictionary whose keys are secret or in `names`."""
    uncolored = strip_colors(text)
    parts: list[str] = []
    consumed = position = 0
    while match := _PRINTED_KEY.search(uncolored, position):
        position = match.end()
        key = match["key"] or match["words"]
        last_word = key.rpartition(" ")[2]  # the others may belong to the message
        is_hidden = last_word in names or is_secret(last_word) or is_secret(key)
        if is_hidden and (value := _PRINTED_VALUE.match(uncolored, position)):
            quote = match["quote"] or ""
            parts.extend([uncolored[consumed:position], quote, REDACTED, quote])
            consumed = position = value.end()
    return "".join(parts) + uncolored[consumed:] if parts else text


def strip_colors(text: str) -> str:
    """Remove ANSI color codes, which console loggers put between a name and its value."""
    return _COLOR_CODE.sub("", text) if "\x1b" in text else text


def _may_have_prefixed_key(text: str) -> bool:
    if "AKIA" in text or "ASIA" in text:
        return True
    return bool(_KEY_AFTER_HYPHEN.search(text) or _KEY_AFTER_UNDERSCORE.search(text))


def _redact_content(literal_or_comment: re.Match[str]) -> str:
    opening, content, closing = literal_or_comment.groups()
    return f"{opening}{redact_secrets(content)}{closing}"


def _redact_encoded(decodings: int, part: re.Match[str]) -> str:
    """Redact a percent-encoded part of a URL, and encode it again if it had a secret."""
    decoded = unquote(part[0])
    redacted = redact_secrets(decoded, decodings=decodings)
    if redacted == decoded:
        return part[0]
    unencoded_characters = part[0].replace("%", "")
    return quote(redacted, safe=REDACTED + unencoded_characters, errors="backslashreplace")


def _redact_delimited(text: str, syntax: Syntax) -> str:
    folded = clues.fold(text)
    if "-----BEGIN" in text:
        text = _PRIVATE_KEY.sub(rf"\1{REDACTED}", text)
    text = urls.redact_userinfo(_redact_database_values(text, folded))
    # Both rules search the same text, since either could remove the word that the other needs.
    ranges: list[tuple[int, int]] = []
    if b"bearer " in folded or b"basic " in folded:
        ranges += [match.span(1) for match in _AUTH_CREDENTIALS.finditer(text)]
    if clues.may_name_a_secret(text, folded):
        ranges += _find_secret_values(text, syntax)
    if ranges:
        text = _redact_ranges(text, ranges)
    if clues.may_have_parameter(folded):
        text = urls.redact_parameters(text, _PARAMETER_NAME_IN_TEXT, _UNQUOTED)
    return text


def _redact_database_values(text: str, folded: bytes) -> str:
    if "[" in text:
        # Search first, because `sub` prepares its replacement template even if nothing matches.
        if _SQLALCHEMY_PARAMETERS.search(text):
            text = _SQLALCHEMY_PARAMETERS.sub(rf"\1{REDACTED}]", text)
        if _LOGGED_PARAMETERS.search(text):
            text = _LOGGED_PARAMETERS.sub(rf"\1{REDACTED}", text)
    if b"invalid input " in folded or b"failing row " in folded or b"parameter $" in folded:
        text = _VALUES_IN_ERROR.sub(rf"\1{REDACTED}", text)
    if b"insert into " in folded:
        text = _INSERT.sub(_redact_inserted_strings, text)
    return text


def _redact_inserted_strings(statement: re.Match[str]) -> str:
    """Mask every string of an `INSERT` statement that has a column with a secret name."""
    head, columns, rows = statement.groups()
    if any(map(is_secret, columns.split(","))):
        return head + _SQL_STRING.sub(REDACTED, rows)
    return statement[0]


def _find_secret_values(text: str, syntax: Syntax) -> Iterator[tuple[int, int]]:
    """Yield the start and end of the value after each secret name.

    Values can overlap: in `auth: password='a b'`, the first one ends in the middle of the second.
    """
    furthest_end = 0
    for match in _NAME_BEFORE_VALUE.finditer(text):
        start = match.end()
        if furthest_end - start > _MAX_RESCAN_LENGTH:
            continue  # otherwise, `token=token=...` would take quadratic time
        name = "".join(match.groups(""))[-_MAX_NAME_LENGTH:]  # only one group has matched
        last_word = name.rpartition(" ")[2]
        if not (is_secret(name) or is_secret(last_word)) or _has_harmless_value(match, name):
            continue
        pattern = _HEADER_VALUE if name.lower().endswith(_HEADER_NAMES) else _ASSIGNED_VALUE
        for value in _match_value(text, start, pattern, syntax):
            furthest_end = max(furthest_end, value.end())
            yield value.span()


def _match_value(
    text: str, start: int, pattern: re.Pattern[str], syntax: Syntax
) -> list[re.Match[str]]:
    """Return the parts of a name's value to mask: all that `pattern` matches, or its literals."""
    if (value := (pattern if syntax == "text" else _LITERAL).match(text, start)) and value[0]:
        return [value]
    if syntax == "sql" and (brackets := _SQL_BRACKETS.match(text, start, start + _MAX_CALL_LENGTH)):
        return [*_STRING_LITERAL.finditer(text, start, brackets.end())]
    return []


def _has_harmless_value(match: re.Match[str], name: str) -> bool:
    """Return whether what follows a secret name is a placeholder, a flag, a port or a message."""
    text = match.string
    start = match.end()
    if _SQL_PLACEHOLDER.match(text, start) or _FLAG.match(text, start):
        return True
    if _AWS_SECRET_NAME.match(text, match.start()):
        return True
    if _SQL_KEYWORD.match(text, match.start()) and _SQL_COLUMNS.match(text, match.start()):
        return True
    if _PORT.match(text, match.start()) or _CUSTOM_METHOD.match(text, match.start()):
        is_in_url = text.endswith(("/", "@"), 0, match.start())
        return not _PASSWORD_NAME.search(name) and (is_in_url or not _KEY_NAME.search(name))
    is_error = _EXCEPTION_LABEL.fullmatch(match[0].rpartition(".")[2][-_MAX_NAME_LENGTH:])
    return is_error is not None and not _LONE_IDENTIFIER.match(text, start)


def _find_printed_values(
    text: str, keys: frozenset[str], syntax: Syntax
) -> Iterator[tuple[int, int]]:
    """Yield the start and end of the value of each field that has one of the keys."""
    end = 0
    for match in _NAME_BEFORE_VALUE.finditer(text):
        start = match.end()
        key = "".join(match.groups(""))
        is_prose = match[0].rstrip().removesuffix(":").rstrip() == key
        if start < end or key not in keys or is_prose or _SQL_PLACEHOLDER.match(text, start):
            continue
        pattern = _PRINTED_VALUE if _CONTAINER_START.match(text, start) else _ASSIGNED_VALUE
        for value in _match_value(text, start, pattern, syntax):
            end = value.end()
            if value[0] != repr(REDACTED):  # a dictionary that was masked before it was printed
                yield value.span()


def _redact_ranges(text: str, ranges: Iterable[tuple[int, int]]) -> str:
    """Replace each range of a string with `REDACTED`, merging those that overlap or touch."""
    parts: list[str] = []
    consumed = 0
    for start, end in sorted(ranges):
        if start > consumed or not parts:
            before = text[consumed:start]
            is_json_value = before.endswith(('":', '": ')) and not before.endswith(
                ('\\":', '\\": ')
            )
            parts.extend([before, f'"{REDACTED}"' if is_json_value else REDACTED])
        consumed = max(consumed, end)
    return "".join(parts) + text[consumed:]
