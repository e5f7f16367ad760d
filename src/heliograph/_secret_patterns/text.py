# SPDX-License-Identifier: Apache-2.0
"""The patterns that find secrets in free text.

A secret is recognized in one of three ways:

*   By its name, as in `?token=x` or `"password": "x"`. See `named_values`.
*   By its format, as with a JSON Web Token, a PEM key, a well-known prefix such as `ghp_`, or the
    credentials in `://user:x@host`.
*   By its position: in a path after a keyword such as `reset`, or among a statement's parameters.

The input is often controlled by a client, so every function must take linear time, and at most ten
times the text's size in memory. Each pattern therefore starts at a delimiter that the rest of the
pattern can't consume, or always succeeds, and nothing collects all matches. For speed, a slow
pattern is only applied after a quick test, such as those in `clues`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Final
from urllib.parse import quote, unquote

from heliograph._secret_patterns import clues, named_values, urls
from heliograph._secret_patterns.named_values import (
    MASKED,
    STRING_LITERAL,
    UNQUOTED,
    Syntax,
    redact_ranges,
)
from heliograph._secret_patterns.urls import REDACTED, find_all, is_secret, substitute
from heliograph._util.lazy_patterns import lazy_pattern

# In free text, a space or a double quote ends the URL.
_PARAMETER_NAME_IN_TEXT: Final = (
    rf'{urls.NAME_START}((?:(?![\s"]){urls.NAME_CHARACTER}){{0,768}}){urls.NAME_END}'
)
_PARAMETER_VALUE_IN_TEXT: Final = f"(?!{MASKED}){UNQUOTED}"
# `api%5Fkey=`. No delimiter precedes the first field of a form, unlike a URL's parameters.
_ENCODED_FIELD_NAME: Final = (
    r"""(?<![^\s"'?&;])([\w.+-]{0,128}+(?:%[0-9A-Fa-f]{2}[\w.+-]{0,128}+){1,64}+)=(?!=)"""
)

# Credentials that are recognized by their format.
# They start a word, or follow an escaped line break as in JSON.
# `Bearer x` or `Basic x`, but not prose such as "Basic Subscription", or the next field's name.
_AUTH_CREDENTIALS: Final = lazy_pattern(
    r"[Bb](?:(?<!\w.)|(?<=\\[nrt].))"
    r"(?i:earer|asic(?! ++(?-i:[A-Z]?[a-z]++|[A-Z]++)(?![\w+/=]))) ++"
    r"(?!(?i:authentication|authorization)|[a-z_]++=\w)([\w.~+/=|!-]{8,})"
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
_PRIVATE_KEY: Final = lazy_pattern(
    r"(-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----)(?:[^-]++|-(?!----))*+"
)

# Database values. The group is the prefix that stays visible.
_SQLALCHEMY_PARAMETERS: Final = lazy_pattern(rf"(\[parameters: )(?!{MASKED}).*")
# In SQLAlchemy's statement log.
_LOGGED_PARAMETERS: Final = lazy_pattern(
    r"(\[(?:generated in|cached since|no key|raw sql|insertmanyvalues"
    r"|caching disabled|dialect [\w+]{1,64} does not support caching)[^\]\n]{0,160}\] )"
    r"\w*+[(\[{].*"
)
# In the errors of PostgreSQL and asyncpg.
_VALUES_IN_ERROR: Final = lazy_pattern(
    r"(Failing row contains |portal parameter \$\d{1,5} = "
    r"|invalid input (?:syntax for type|value for enum|for query argument) [^:\n]{1,128}: )"
    rf"(?!{MASKED}).*"
)
# In the `repr` of a t-string, which separates each value from the name before it.
_INTERPOLATIONS: Final = lazy_pattern(r"(interpolations=)\(Interpolation\(.*")
# In the `repr` of a URL that `urllib` has parsed, which separates the login from the scheme.
_NETLOC_LOGIN: Final = lazy_pattern(r"""(netloc=b?\\*+['"])[^\s:]{0,256}+:\S{1,1024}(?=@)""")
# A statement up to `VALUES`, its columns, and its rows up to the end of the line. The last string
# may be truncated, but the apostrophe of a word such as "can't" doesn't start one.
_INSERT: Final = lazy_pattern(
    r"(?i)(insert into [^\s(]{1,256}+\s*+\(([^()]*+)\)\s*+values\s*+)"
    r"((?:'[^']*+'|(?<![a-z]{2})'[^']*+|[(,]\s*+|[^\n])*+)"
)
_SQL_COLUMN: Final = lazy_pattern(r"(\w[\w .-]{0,127}+)")
_SQL_STRING: Final = lazy_pattern(r"(?:'[^']*+'?)++")
_SQL_COMMENT: Final = lazy_pattern(r"(/\*(?!\*\*))((?:[^*]++|\*(?!/))*+)()")  # but not `://***`

# An encoded space, quote, slash, colon, equals sign, question mark, at sign or percent sign.
_ENCODED_DELIMITER: Final = lazy_pattern(r"%(?:2[0257Ff]|3[ADFadf]|40)")
# A path segment, or a parameter's name or value, with a percent-encoded character.
_ENCODED_PART: Final = lazy_pattern(r"""(?<![^\s/?&="'])[^\s/?&="'%]*+%[^\s/?&="']*+""")
# `unquote` takes many times the size of its input, so it only gets this much at a time.
_ESCAPES: Final = lazy_pattern(r"(?:%[0-9A-Fa-f]{2}){1,1024}+")
_MAX_DECODINGS: Final = 2  # as for a URL in another URL's `?next=`

_COLOR_CODE: Final = lazy_pattern(r"\x1b\[[0-9;:]*+m")
_PATH_OR_ADDRESS: Final = lazy_pattern(r"[a-zA-Z0-9_./@+-]++")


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
        text = substitute(STRING_LITERAL, _redact_content, text)
    if syntax == "sql":
        text = substitute(_SQL_COMMENT, _redact_content, text)
    # Each rule in this block needs a delimiter, such as a colon, which a path or an address lacks.
    if not _PATH_OR_ADDRESS.fullmatch(text):
        text = _redact_delimited(text, syntax)
    if clues.may_have_path_token(text):
        text = urls.redact_path_tokens(text)
    if "J" in text and "eyJ" in text:
        text = substitute(_SIGNED_JSON, _mask, text)
    if _may_have_prefixed_key(text):
        text = substitute(_PREFIXED_KEY, _mask, text)
    if "%" in text and decodings < _MAX_DECODINGS and _ENCODED_DELIMITER.search(text):
        text = substitute(_ENCODED_PART, partial(_redact_encoded, decodings + 1), text)
    return original if text == uncolored else text


def redact_certain_secrets(text: str) -> str:
    """Redact only `name=value`, JSON Web Tokens and PEM keys, which are hardly ever data."""
    if "-----BEGIN" in text:
        text = substitute(_PRIVATE_KEY, _mask_after_prefix, text)
    if "=" in text and clues.has_name(text, is_secret):
        text = redact_ranges(text, named_values.find_secret_values(text, only_assigned=True))
    if "%" in text:
        text = _redact_encoded_fields(text)
    return substitute(_SIGNED_JSON, _mask, text) if "eyJ" in text else text


def mask_printed_keys(text: str, keys: frozenset[str], syntax: Syntax) -> str:
    """Mask the values of these keys. A string only loses its color codes if it has one."""
    uncolored = strip_colors(text)
    if not (
        any(map(uncolored.__contains__, keys)) and clues.has_name(uncolored, keys.__contains__)
    ):
        return text
    masked = redact_ranges(uncolored, named_values.find_sensitive_values(uncolored, keys, syntax))
    return text if masked == uncolored else masked


def strip_colors(text: str) -> str:
    """Remove ANSI color codes, which console loggers put between a name and its value."""
    return substitute(_COLOR_CODE, lambda _: "", text) if "\x1b" in text else text


def _mask(_: re.Match[str]) -> str:
    return REDACTED


def _mask_after_prefix(match: re.Match[str]) -> str:
    return match[1] + REDACTED


def _may_have_prefixed_key(text: str) -> bool:
    return bool(
        ("I" in text and ("AKIA" in text or "ASIA" in text))
        or ("-" in text and _KEY_AFTER_HYPHEN.search(text))
        or ("_" in text and _KEY_AFTER_UNDERSCORE.search(text))
    )


def _redact_content(literal_or_comment: re.Match[str]) -> str:
    opening, content, closing = literal_or_comment.groups()
    return f"{opening}{redact_secrets(content)}{closing}"


def _redact_encoded(decodings: int, part: re.Match[str]) -> str:
    """Redact a percent-encoded part of a URL, and encode it again if it had a secret."""
    decoded = substitute(_ESCAPES, lambda escapes: unquote(escapes[0]), part[0])
    redacted = redact_secrets(decoded, decodings=decodings)
    if redacted == decoded:
        return part[0]
    unencoded_characters = "".join(sorted(set(part[0]) - {"%"}))
    return quote(redacted, safe=REDACTED + unencoded_characters, errors="backslashreplace")


def _redact_delimited(text: str, syntax: Syntax) -> str:
    folded = clues.fold(text)
    if "G" in text and "-----BEGIN" in text:
        text = substitute(_PRIVATE_KEY, _mask_after_prefix, text)
    text = urls.redact_userinfo(_redact_quoted_values(text, folded))
    # Both rules search the same text, since either could remove the word that the other needs.
    searches: list[Iterator[tuple[int, int]]] = []
    if "bearer " in folded or "basic " in folded:
        searches.append(match.span(1) for match in _AUTH_CREDENTIALS.finditer(text))
    if clues.may_name_a_secret(text, folded):
        searches.append(named_values.find_secret_values(text, syntax))
    if searches:
        text = redact_ranges(text, chain(*searches))
    if clues.may_have_parameter(text):
        text = urls.redact_parameters(text, _PARAMETER_NAME_IN_TEXT, _PARAMETER_VALUE_IN_TEXT)
    return _redact_encoded_fields(text) if "%" in text else text


def _redact_encoded_fields(text: str) -> str:
    """Mask the fields of a form whose secret names have a percent-encoded character."""
    if not clues.has_encoded_name(text):
        return text
    return urls.redact_parameters(text, _ENCODED_FIELD_NAME, _PARAMETER_VALUE_IN_TEXT)


def _redact_quoted_values(text: str, folded: str) -> str:
    """Mask the values that statements, errors, t-strings and parsed URLs quote without names."""
    if "[" in text:
        text = substitute(_SQLALCHEMY_PARAMETERS, lambda match: f"{match[1]}{REDACTED}]", text)
        text = substitute(_LOGGED_PARAMETERS, _mask_after_prefix, text)
    if "invalid input " in folded or "failing row " in folded or "parameter $" in folded:
        text = substitute(_VALUES_IN_ERROR, _mask_after_prefix, text)
    if "(" in text and "insert into " in folded:
        text = substitute(_INSERT, _redact_inserted_strings, text)
    if "=" in text and "=(Interpolation(" in text:
        text = substitute(_INTERPOLATIONS, _mask_after_prefix, text)
    if "@" in text and "netloc=" in text:
        text = substitute(_NETLOC_LOGIN, _mask_after_prefix, text)
    return text


def _redact_inserted_strings(statement: re.Match[str]) -> str:
    """Mask every string of an `INSERT` statement that has a column with a secret name."""
    head, columns, rows = statement.groups()
    if any(is_secret(column.strip()) for column in find_all(_SQL_COLUMN, columns)):
        return head + substitute(_SQL_STRING, _mask, rows)
    return statement[0]
