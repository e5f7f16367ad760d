# SPDX-License-Identifier: Apache-2.0
"""Recognize secret names, and redact the secrets in URLs, in linear time.

Standalone modules contain this file as the body of a function. It must therefore
run on Python 3.10, import only the standard library, and fit in 84 columns. That
version has no possessive quantifiers, and `re` keeps a frame for each repetition
of a group, so only single characters may repeat without a bound.
"""

# fmt: off
import io
import os
import re
import typing as t  # qualified names, which do not shadow a standalone module's
from collections import abc
from functools import cache, lru_cache

REDACTED: t.Final = "***"
ALLOW_NAMES_VARIABLE: t.Final = "HELIOGRAPH_ALLOW_NAMES"
MAX_BULK_LENGTH: t.Final = 65_536
"""Longer strings are processed one match at a time, which takes less memory."""
HTTP_ROUTE: t.Final = "http.route"
URL_ATTRIBUTES: t.Final = frozenset({
    "url.full", "url.original", "url.path", "url.query", "url.fragment",
    "http.url", "http.target", "http.request.header.referer",
    "http.response.header.location", "browser.document.url.full",
    "cicd.pipeline.run.url.full", "cicd.pipeline.task.run.url.full",
    "cicd.worker.url.full", "vcs.repository.url.full",
})

# Names. `is_secret` first normalizes `X-Api-Key` to `_x_api_key_`, so an underscore
# in this pattern is a word boundary.
_SENSITIVE_NAME: t.Final = (
    # These may end a longer word (`csrftoken`), but not start one (`secretary`).
    r"(?:pass_?(?:word|wd|phrase|code)s?|secrets?|cookies?|credentials?"
    r"|authorization"
    # A language model's statistics count tokens of another kind.
    r"|(?<!_first_)(?<!_max_)(?<!_per_)(?<!_per_input_)(?<!_per_output_)token"
    r"(?!_(?:budget|cost|latency)_)"
    r"(?!(?:(?<=put_token)|(?<=prompt_token)|(?<=completion_token))_details_)"
    r"|(?:access|api|auth|refresh)_?tokens"
    r"|(?:api|app|access|account|auth|encryption|hmac|license|master|private|secret"
    r"|session|signing|subscription)_?keys?"
    r"|sess(?:ion)?_?id|saml_?response|credit_?card|card_?number|social_?security"
    # Abbreviations must be whole words.
    r"|_(?:pwd|jwt|bearer|[cx]srf|t?otp|cv[cv]|ssn))"
    # None of the above counts if the name only describes a secret (`token_type`).
    r"_(?!(?:count|expires|expiry|length|limit|ttl|type|usage)_)"
    # These must end the name: `basic_auth` is secret, but `auth_method` is not.
    r"|(?:_auth|_signature|^_session"
    r"|(?:admin|db|mail|mq|postgres|redis|smtp|sql|user)_?pass)_$"
)
# These names leave no doubt, unlike `token` or `session_id`.
_CREDENTIAL_NAME: t.Final = (
    r"(?:pass_?(?:word|wd|phrase)|(?:api|secret|private)_?key|client_?secret"
    r"|(?:access|refresh)_?token)_$"
)
# Too common to count as secrets anywhere but in a URL.
_URL_ONLY_SECRET_NAMES: t.Final = frozenset({"code", "key", "pass", "sid", "sig"})
# Splits `X-Api-Key`, `apiKey` and `APIKey` into words.
_WORD_BOUNDARY: t.Final = r"[^A-Za-z]+|(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])"
_MAX_NAME_LENGTH: t.Final = 1024

# The parts of a URL.
# A user and a password with a slash, unlike a port or its placeholder and a path.
# A port may also end the URL, or precede another host.
_SLASHED_LOGIN: t.Final = (
    r"[\w.-]*:(?!\d*[/?#]|\d{2,5}[,;&|'\\)\]>]|[{<$%\\])"
    r'[^\s"@]{1,256}(?:@[^/\s"]*)?'
)
# `://user:password@` or `://token@`.
_USERINFO: t.Final = (
    rf'://(?:[^/\s"?#:]*:[^/\s"]*|[^/\s"?#]+|{_SLASHED_LOGIN})@'
)
# Only `://user:password@`, since the user of `ssh://git@host` is no secret. A port
# before a query isn't a password, and neither is a tag before an image's digest.
_LOGIN: t.Final = (
    rf'://(?![^/\s"?#:]*:\d+[?#;][^/\s@=]*=)'
    rf'(?:[^/\s"?#:\[]*:[^/\s"]*|{_SLASHED_LOGIN})@(?!sha\d{{3}}:)'
)
# A URL from its `://` on. In JSON, it ends before a quote that may be escaped.
_URL_IN_TEXT: t.Final = r'://[^\s"]*[^\s"\\]'
# `?name=` or `&name=`, even in a percent-encoded URL such as the value of `?next=`.
# The name ends at any delimiter. It has spaces if a server has decoded the query.
NAME_START: t.Final = r"(?:[?&;#]|%(?:25)?(?:3[BFbf]|26))"
NAME_CHARACTER: t.Final = r"(?:[^?&;#=%]|%(?!(?:25)?(?:3[BDFbdf]|26)))"
NAME_END: t.Final = r"(?:=|%(?:25)?3[Dd])"
_PARAMETER_NAME: t.Final = rf"{NAME_START}({NAME_CHARACTER}{{0,768}}){NAME_END}"
# A percent-encoded byte, which is encoded twice in a nested URL.
_ESCAPE: t.Final = r"%(?:25)?([0-9A-Fa-f]{2})"
_PARAMETER_VALUE: t.Final = r"[^&]+"
# This also ends with a string literal, as in the `repr` of a URL object.
_PARAMETER_VALUE_IN_TEXT: t.Final = r"(?!'[,)\]>])[^&]+?(?=&|'[,)\]>]|\Z)"
# The origin, which may be empty, the path, and the query.
_URL_PARTS: t.Final = r"(?s)(\w+://[^/?]*|)([^?]*)(.*)"

# Routes, in the syntax of any web framework.
# `{token}`, `<str:token>`, `(?P<token>[^/]+)` and `:token`.
ROUTE_PLACEHOLDER: t.Final = r"[{<(*]|^:"
# Character classes, anchors and escapes in a route that is a regular expression.
_ROUTE_REGEX_SYNTAX: t.Final = r"\[[^][]*\]|[$^\\]|(?<=/)\?"
# A variable number of segments: `<path:rest>`, `.*` or `(...)?`.
_ROUTE_WILDCARD: t.Final = r"path:|:path|\.[*+]|/\*|\)\?|\(\?:"

# One-time links, such as `/reset/MQ/TOKEN`, which are recognized without a route.
# Spelled out, because `re` searches faster if alternatives start with a literal.
ONE_TIME_KEYWORD: t.Final = (
    r"activat|confirm|invit|reset|verif|Activat|Confirm|Invit|Reset|Verif"
)
# The keyword and the rest of the path, which may be percent-encoded.
_ONE_TIME_PATH: t.Final = (
    rf"(?:{ONE_TIME_KEYWORD})(?<![Pp]reset)"
    r"[\w-]{0,32}(?:\.php|\.aspx)?(?:/|%2[Ff])[\w.:%/@=+~$-]*"
)
# A slash, and a segment, which may have an encoded `$`, `+`, `:` or `=`.
_SEGMENT: t.Final = r"(/|%2[Ff])([^/@]*?)(?=[/@]|%(?!2[4Bb]|3[ADad])|\Z)"
_MIN_TOKEN_LENGTH: t.Final = 20

# The paths of Telegram's bots, and of Slack's and Discord's webhooks.
_API_PATH: t.Final = (
    r"(/(?:bot\d{5,16}(?::|%3[Aa])|services/T[A-Z\d]{8,12}/B[A-Z\d]{8,12}/"
    r"|api/(?:v\d\d?/)?webhooks/\d{17,20}/))[\w-]{20,}"
)


@cache
def _compile(pattern: str) -> re.Pattern[str]:
    """Compile a pattern on its first use, which keeps the import fast."""
    return re.compile(pattern)


def substitute(
    pattern: re.Pattern[str], replace: abc.Callable[[re.Match[str]], str], text: str
) -> str:
    """Like `pattern.sub`, which holds an object for each match until it returns."""
    if len(text) <= MAX_BULK_LENGTH:
        return pattern.sub(replace, text)
    output = io.StringIO()
    consumed = 0
    for match in pattern.finditer(text):
        output.write(text[consumed : match.start()] + replace(match))
        consumed = match.end()
    return output.getvalue() + text[consumed:]


def find_all(pattern: re.Pattern[str], text: str) -> abc.Iterable[str]:
    """Return each match of a pattern's only group at least once, in any order."""
    if len(text) <= MAX_BULK_LENGTH:
        return set(pattern.findall(text))
    return (match[1] for match in pattern.finditer(text))


def is_allowed(name: str) -> bool:
    """Return whether the operator has listed this exact name as harmless."""
    names = os.environ.get(ALLOW_NAMES_VARIABLE, "")
    return name in map(str.strip, names.split(","))


def _matches_name(pattern: str, name: str) -> bool:
    words = _compile(_WORD_BOUNDARY).sub("_", f" {name[-_MAX_NAME_LENGTH:]} ")
    return bool(_compile(pattern).search(words.lower()))


@lru_cache(4096)
def is_secret(name: str) -> bool:
    """Return whether a name suggests a password, a token or a similar secret."""
    return _matches_name(_SENSITIVE_NAME, name) and not is_allowed(name)


@lru_cache(1024)
def is_credential(name: str) -> bool:
    """Return whether a name can only mean a secret, regardless of `is_allowed`."""
    return _matches_name(_CREDENTIAL_NAME, name)


def redact_url(url: str, route: str = "") -> str:
    """Redact credentials, secret query parameters and secret path segments.

    Args:
        url: An absolute URL, or a path with an optional query.
        route: The route that the path matched, such as `/reset/{token}`.
    """
    url = redact_userinfo(url)
    if "=" in url or "%" in url:
        url = redact_parameters(url, _PARAMETER_NAME, _PARAMETER_VALUE)
    if route and (template := parse_secret_route(route)):
        origin, path, query = _compile(_URL_PARTS).split(url, maxsplit=1)[1:4]
        redacted = None
        if not _compile(_ROUTE_WILDCARD).search(route):
            redacted = redact_path(path, template)
        if redacted is None:  # the secret could be any segment but a literal
            literals = set(template)
            redacted = substitute(
                _compile("[^/]+"),
                lambda part: part[0] if part[0] in literals else REDACTED,
                path,
            )
        url = origin + redacted + query
    return redact_path_tokens(url)


def redacted_urls(attributes: abc.Mapping[str, t.Any]) -> dict[str, t.Any]:
    """Return the redacted values of those URL attributes that contain a secret."""
    changed: dict[str, t.Any] = {}
    for name in URL_ATTRIBUTES.intersection(attributes):
        value = redacted = attributes[name]
        route = str(attributes.get(HTTP_ROUTE, ""))
        if isinstance(value, str) and name in {"url.query", "url.fragment"}:
            redacted = redact_url(f"?{value}")[1:]
        elif isinstance(value, str):
            redacted = redact_url(value, route)
        elif type(value) in {list, tuple}:  # a captured header
            redacted = value.__class__(redact_url(str(url), route) for url in value)
        if redacted is not value and redacted != value:
            changed[name] = redacted
    return changed


def redact_urls_in(text: str) -> str:
    """Redact only the passwords and secret query parameters of a string's URLs.

    Unlike `redact_url`, this leaves alone whatever may be data.
    """
    if "://" not in text or not ("@" in text or "=" in text or "%" in text):
        return text
    return substitute(_compile(_URL_IN_TEXT), _redact_login_and_query, text)


def _redact_login_and_query(match: re.Match[str]) -> str:
    url = redact_userinfo(match[0], _LOGIN)
    return redact_parameters(url, _PARAMETER_NAME, _PARAMETER_VALUE_IN_TEXT)


def url_of(value: object) -> t.Any:
    """Return the URL that a named tuple represents, or else the value itself.

    The items of `urllib`'s, urllib3's and SQLAlchemy's URLs include the password.
    """
    if tuple not in type(value).__mro__[1:]:
        return value
    text = str(getattr(value, "geturl", value.__str__)())
    return text if re.match(r"[\w+.-]+://", text) else value


@lru_cache(4096)
def is_secret_parameter(name: str) -> bool:
    """Return whether a query parameter's name, which may be encoded, is secret."""
    name = re.sub(_ESCAPE, lambda escape: chr(int(escape[1], 16)), name)
    if name.lower() in _URL_ONLY_SECRET_NAMES:
        return not is_allowed(name)
    return is_secret(name)


def redact_userinfo(text: str, pattern: str = _USERINFO) -> str:
    """Redact the credentials before the host of each URL in a string."""
    if "@" not in text:
        return text
    return substitute(_compile(pattern), lambda _: f"://{REDACTED}@", text)


def redact_parameters(text: str, name_pattern: str, value_pattern: str) -> str:
    """Redact what `value_pattern` matches after each secret parameter's name."""
    if not any(map(is_secret_parameter, find_all(_compile(name_pattern), text))):
        return text  # the common case, which is faster than the loop
    output = io.StringIO()
    consumed = position = 0
    while match := _compile(name_pattern).search(text, position):
        position = match.end()
        secret = is_secret_parameter(match[1])
        if secret and (value := _compile(value_pattern).match(text, position)):
            output.write(text[consumed:position] + REDACTED)
            consumed = position = value.end()
    return output.getvalue() + text[consumed:]


def redact_path_tokens(text: str) -> str:
    """Redact the tokens of one-time links, and those of well-known APIs.

    No route is known for a link in `?next=`, or if middleware redirects a request.
    """
    if "/bot" in text or "/services/" in text or "/webhooks/" in text:
        api_path = _compile(_API_PATH)
        text = substitute(api_path, lambda path: path[1] + REDACTED, text)
    return substitute(_compile(_ONE_TIME_PATH), _redact_link_tokens, text)


def _redact_link_tokens(path: re.Match[str]) -> str:
    def redact(match: re.Match[str]) -> str:
        slash, segment = match.groups()
        is_token = len(segment) >= _MIN_TOKEN_LENGTH and re.search(r"\d", segment)
        is_source = segment.endswith(".py")
        return slash + REDACTED if is_token and not is_source else match[0]

    return substitute(_compile(_SEGMENT), redact, path[0])


@lru_cache(1024)
def parse_secret_route(route: str) -> tuple[str, ...]:
    """Return a route's template, which is empty if it has no secret parameter.

    A template has one entry per segment: `REDACTED` for a secret parameter, an
    empty string for any other parameter, or the literal text. For example,
    `/reset/{user}/{token}` becomes `("reset", "", "***")`.
    """
    # `{code}` is secret in `/confirm/{code}`, but not in `/countries/{code}`.
    is_one_time = _compile(ONE_TIME_KEYWORD).search(route)
    extra_names = _URL_ONLY_SECRET_NAMES if is_one_time else frozenset[str]()
    segments = _compile(_ROUTE_REGEX_SYNTAX).sub("", route).strip("/").split("/")
    for position, segment in enumerate(segments):
        if _compile(ROUTE_PLACEHOLDER).search(segment):
            names = re.findall(r"\w+", segment)
            secret = any(is_secret(name) or name in extra_names for name in names)
            segments[position] = REDACTED if secret else ""
    return tuple(segments) if REDACTED in segments else ()


def redact_path(path: str, template: tuple[str, ...]) -> str | None:
    """Redact the secret segments of a path, or return None if it doesn't match.

    Matching starts at the end, because routes lack their application's mount path.
    """
    stripped = path.rstrip("/")
    segments = stripped.rsplit("/", len(template))
    if len(segments) < len(template):
        return None
    for position, expected in enumerate(template, len(segments) - len(template)):
        if expected == REDACTED:
            segments[position] = REDACTED
        elif expected and expected != segments[position]:
            return None
    return "/".join(segments) + path[len(stripped) :]
