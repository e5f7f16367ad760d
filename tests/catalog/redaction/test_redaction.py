# SPDX-License-Identifier: Apache-2.0
"""Redaction of secret names, URLs and free text."""

import json
import random
import re
import string
import time
from types import SimpleNamespace

import pydantic
import pytest

from heliograph import Telemetry
from heliograph._plain import plain
from heliograph._secret_patterns import clues as secret_clues
from heliograph._secret_patterns import text as text_patterns
from heliograph._secret_patterns.named_values import mask_printed_fields
from heliograph._secret_patterns.scanner import (
    SecretScanner,
    is_secret_field,
    mask_keys,
    redact_text,
)
from heliograph._secret_patterns.urls import is_secret, redact_url, redacted_urls
from heliograph.catalog import Catalog, load, load_text
from heliograph.catalog._redaction import bound_rules
from heliograph.catalog._redaction.display_redactor import DisplayRedactor

SECRET_NAMES = """
    password1 new_password2 password_confirmation PGPASSWORD DB_PASS csrfmiddlewaretoken
    X-CSRFToken XSRF-TOKEN jwt JSESSIONID session session_key auth basic_auth SECRET_KEY api_keys
    aws_secret_access_key X-Amz-Signature AccountKey refresh_tokens otp ssn credit_card SAMLResponse
    subscription-key auth_key APP_KEY license_key MASTER_KEY REDIS_PASS MYSQL_PASS RABBITMQ_PASS
    credit_card_details credentials_details token_details input_token token_cost_secret
"""
HARMLESS_NAMES = """
    max_tokens tokenizer token_count llm.token_count.prompt gen_ai.token.type time_to_first_token
    author auth.method secretary key cache_key code status_code pass bypass sid sessions footprint
    token_cost token_budget inter_token_latency time_per_output_token input_token_details
    completionTokenDetails
"""


@pytest.mark.security
@pytest.mark.parametrize("name", SECRET_NAMES.split())
def test_secret_names(name):
    assert is_secret(name)


@pytest.mark.parametrize("name", HARMLESS_NAMES.split())
def test_harmless_names(name):
    assert not is_secret(name)


@pytest.mark.parametrize(
    ("name", "value"),
    [("token_rate", 0.5), ("token_rate", 4000.0), ("has_password", True), ("password_age", 3.0)],
)
def test_flags_and_statistics_are_not_secret(name, value):
    assert not is_secret_field(name, value)
    assert DisplayRedactor().attributes({name: value}) == {name: value}


@pytest.mark.parametrize(
    ("name", "value"),
    [("otp", 123456), ("token", 7), ("token", "0.5"), ("card_number", 4111111111111111.0)],
)
def test_strings_and_codes_under_a_secret_name_are_secret(name, value):
    assert is_secret_field(name, value)
    assert DisplayRedactor().attributes({name: value}) == {}


@pytest.mark.security
@pytest.mark.parametrize(
    ("url", "route", "expected"),
    [
        ("https://ada:p@ss@host/x?a=1", "", "https://***@host/x?a=1"),
        ("https://host/@ada?to=a@b.example", "", "https://host/@ada?to=a@b.example"),
        ("/a?sig=x&X-Amz-Signature=y&n=1", "", "/a?sig=***&X-Amz-Signature=***&n=1"),
        ("/a?code=x&key=y&token=&max_tokens=5", "", "/a?code=***&key=***&token=&max_tokens=5"),
        ("/a?user%5Bpassword%5D=x y#z&n=1", "", "/a?user%5Bpassword%5D=***&n=1"),
        ("/a?next=%2Fb%3Ftoken%3Dx&n=1", "", "/a?next=%2Fb%3Ftoken%3D***&n=1"),
        (
            "/a?%24%24app_token=x&$$app_token=y&n=1",
            "",
            "/a?%24%24app_token=***&$$app_token=***&n=1",
        ),
        ("/a?login%3Apwd=x&login:pwd=y", "", "/a?login%3Apwd=***&login:pwd=***"),
        ("/a?api+key=x&api%5Fkey=y&api key=z", "", "/a?api+key=***&api%5Fkey=***&api key=***"),
        ("/a?next=%3Fu%255Bpwd%255D%3Dx", "", "/a?next=%3Fu%255Bpwd%255D%3D***"),
        ("/a?pass%77ord=x&%6Bey=y&%6E=1", "", "/a?pass%77ord=***&%6Bey=***&%6E=1"),
        ("/a?next=%3Fpass%2577ord%3Dx", "", "/a?next=%3Fpass%2577ord%3D***"),
        ("/a?%2Fb%3Fcode%3Dx", "", "/a?%2Fb%3Fcode%3D***"),
        ("/a?%24top=5&token%20type=x", "", "/a?%24top=5&token%20type=x"),
        ("/a#access_token=x", "", "/a#access_token=***"),
        ("/a;jsessionid=x", "", "/a;jsessionid=***"),
        ("/reset/17/x?n=1", "/reset/{user}/{token}", "/reset/17/***?n=1"),
        ("http://h/reset/MQ/x/", "reset/<uidb64>/<token>/", "http://h/reset/MQ/***/"),
        ("/mounted/p/join/x", "/<project>/join/<string:token>", "/mounted/p/join/***"),
        ("/t/x/7/", r"^t/(?P<token>[^/.]+)/(?P<pk>\d+)/?$", "/t/***/7/"),
        ("/t/x", "/t/:apiKey", "/t/***"),
        ("/confirm-email/x/", "confirm-email/<key>/", "/confirm-email/***/"),
        ("/countries/de", "/countries/{code}", "/countries/de"),
        ("/token/7", "/token/{id}", "/token/7"),
        # The position of the secret is uncertain, so only literal segments remain.
        ("/f/x/a/b", "/f/{token}/{rest:path}", "/f/***/***/***"),
        ("/f/x", "/f/{token}/done", "/f/***"),
        ("/x", "/a/b/{token}", "/***"),
    ],
)
def test_url_redaction(url, route, expected):
    assert redact_url(url, route) == expected


DJANGO_TOKEN = "dk7971-568ff095380c2f003b40c03fd31043b5"


@pytest.mark.security
@pytest.mark.parametrize(
    ("template", "token"),
    [
        ("/accounts/reset/MQ/{}", DJANGO_TOKEN),
        ("/login/?next=%2Faccounts%2Freset%2FMQ%2F{}%2F&n=1", DJANGO_TOKEN),
        ("http://h/password/reset/key/{}/?n=1", f"1-{DJANGO_TOKEN}"),
        ("/reset/{0}/{0}/", DJANGO_TOKEN),
        ("/verify/ada@example.com/{}", DJANGO_TOKEN),
        ("/reset.php/{}", DJANGO_TOKEN),
        ("/reset/{}", "$2b$12$GZphsYNcUn%24UVaSWyJj"),
        ("/reset/MQ==/{}", DJANGO_TOKEN),
        ("/Account/ResetPassword/{}", DJANGO_TOKEN),
        ("/confirm/{}", "WyJjZTNmNDZhNjA0MWY0OD.ay_a0w.GZphsYN-cUnUVaS"),
        ("/reset/{}?n=1", "CfDJ8Kx%2BGZphsYNcUnUVaS%2bWyJjZTNm%3D%3D"),
        ("/reset/{}", "CfDJ8Kx+GZphsYN~cUnUVaS=="),
        ("/confirm-email/{}/", "MQ%3A1tQx2b%3AGZphsYN-cUnUVaS"),
    ],
)
def test_one_time_links_are_redacted_without_a_route(template, token):
    url, expected = template.format(token), template.format("***")
    assert redact_url(url) == expected
    assert redact_text(f'"GET {url} HTTP/1.0" 301') == f'"GET {expected} HTTP/1.0" 301'


@pytest.mark.parametrize(
    "url",
    [
        "/reset/MQ/set-password/",
        "/verify/frequently-asked-questions",
        "/app/password_reset/migrations/0002_add_expiry_column.py",
        f"/orders/{DJANGO_TOKEN}/confirm/",
        f"/presets/{DJANGO_TOKEN}",
        f"https://verify.example/{DJANGO_TOKEN}",
    ],
)
def test_paths_that_resemble_one_time_links_are_unchanged(url):
    assert redact_url(url) == redact_text(url) == url


def test_only_changed_url_attributes_are_returned():
    attributes = {
        "http.route": "/reset/{token}",
        "url.path": "/reset/x",
        "url.query": "token=x&n=1",
        "url.full": 7,
        "http.target": "/reset/***",
        "http.request.header.referer": ("http://h/reset/x",),
        "note": "/a?token=x",
    }
    assert redacted_urls(attributes) == {
        "url.path": "/reset/***",
        "url.query": "token=***&n=1",
        "http.request.header.referer": ("http://h/reset/***",),
    }


FRAME = '\n  File "app.py", line 3, in main\n    run()\n'
KEY = "a1B2-c3D4_e5F6g7H8i9"  # the minimum length
KEY_PREFIXES = "sk- sk-ant- sk_live_ ghp_ gho_ ghs_ github_pat_ glpat- xoxb-"
TEXTS_WITH_SECRETS = [
    *[(prefix + KEY, "***") for prefix in KEY_PREFIXES.split()],
    (f"Incorrect key provided: sk-{KEY}. Retry", "Incorrect key provided: ***. Retry"),
    (f"input_value='ghp_{KEY}', n=1", "input_value='***', n=1"),
    (f"key.sk-{KEY}", "key.***"),
    *[(f"{prefix}IOSFODNN7EXAMPLE", "***") for prefix in ("AKIA", "ASIA")],
    ("EURASIAIOSFODNN7EXAMPLE uses ASIAIOSFODNN7EXAMPLE.", "EURASIAIOSFODNN7EXAMPLE uses ***."),
    ("ASIAIOSFODNN7EXAMPLES, id=AKIAIOSFODNN7EXAMPLE", "ASIAIOSFODNN7EXAMPLES, id=***"),
    # Only an exception's class is exempt, and not the text after it.
    ("password_error=hunter2", "password_error=***"),
    ("password_error: hunter", "password_error: ***"),
    ("dbPasswordError: hunter", "dbPasswordError: ***"),
    ("PasswordError=hunter", "PasswordError=***"),
    ("{'PasswordError': 'hunter', 'n': 1}", "{'PasswordError': ***, 'n': 1}"),
    ("TokenError: password=x n=1", "TokenError: password=*** n=1"),
    ("TokenError: Bearer a1b2c3d4 expired", "TokenError: Bearer *** expired"),
    (f"TokenError: sk-{KEY} expired", "TokenError: *** expired"),
    ("InvalidTokenError: a1b2c3d4\nn=1", "InvalidTokenError: ***\nn=1"),
    ("{'password': ['a]b', 'c'], 'n': ['1']}", "{'password': ***, 'n': ['1']}"),
    ("user=a&password1=x&password2=y&n=1", "user=a&password1=***&password2=***&n=1"),
    ("[('password', 'a b'), ('n', '1')]", "[('password', ***), ('n', '1')]"),
    ("[(b'authorization', b'Token x')]", "[(b'authorization', ***)]"),
    (r'{"password": "a\"b", "n": 1}', '{"password": "***", "n": 1}'),
    ('got {"password": 1234, "n": 1}', 'got {"password": "***", "n": 1}'),
    (r'"{\"password\": \"a b\", \"n\": 1}"', r'"{\"password\": ***, \"n\": 1}"'),
    ("User(password=Secret('a b'), n=1)", "User(password=***, n=1)"),
    ("auth=('ada', 'x') n=1", "auth=*** n=1"),
    ("password=a,b;c'd(e) n=1", "password=*** n=1"),
    ("redis://ann:x@cache", "redis://***@cache"),
    ("SplitResult(netloc='ann:x@cache', path='')", "SplitResult(netloc='***@cache', path='')"),
    ("PWD=a;UID=ada", "PWD=***;UID=ada"),
    ("{'password': 'truncat", "{'password': ***"),
    ("user[password]=x user%5Bpassword%5D=y", "user[password]=*** user%5Bpassword%5D=***"),
    ("Authorization: Token x next", "Authorization: *** next"),
    ('Authorization: Digest user="a", response="x"\nHost: h', "Authorization: ***\nHost: h"),
    ("Cookie: a=x; b=y\r\nHost: h", "Cookie: ***\r\nHost: h"),
    ("Cookie: consent, sid=x", "Cookie: ***"),
    ("Cookie: ***; sid=x", "Cookie: ***"),
    ("password=***)x n=1", "password=*** n=1"),
    ('curl -H "Authorization: Bearer x" h', 'curl -H "Authorization: ***" h'),
    ("f({'authorization': 'x'}) failed", "f({'authorization': ***}) failed"),
    ('name="password"\r\n\r\nx\r\n--', 'name="password"\r\n\r\n***\r\n--'),
    ("run --password x --user ada", "run --password *** --user ada"),
    ("['run', '--password', 'a b', '-v']", "['run', '--password', ***, '-v']"),
    ("['--password', 'x']", "['--password', ***]"),
    ("ALTER ROLE a PASSWORD 'x' LOGIN", "ALTER ROLE a PASSWORD *** LOGIN"),
    ("Key (token)=(x) already exists", "Key (token)=*** already exists"),
    ("<Request: GET '/a?code=x'>", "<Request: GET '/a?code=***'>"),
    ("GET /a?next=%2Fb%3Ftoken%3Dx 200", "GET /a?next=%2Fb%3Ftoken%3D*** 200"),
    ("GET /a?api+key=x&u%3Apwd=y 200", "GET /a?api+key=***&u%3Apwd=*** 200"),
    ("SET `password` = 'x', `n` = 1", "SET `password` = ***, `n` = 1"),
    ("{'API Key': 'x', 'Sort Key': 'n'}", "{'API Key': ***, 'Sort Key': 'n'}"),
    (r'"{\"card number\": 4111, \"n\": 1}"', r'"{\"card number\": ***, \"n\": 1}"'),
    ("'user session': 'x'", "'user session': ***"),
    ("user%5Bpwd%5D=x&n=1", "user%5Bpwd%5D=***&n=1"),
    ("\x1b[36mpwd\x1b[0m=\x1b[1;35m'a b'\x1b[0m n=1", "pwd=*** n=1"),
    ("\x1b[1mpassword:\x1b[m x", "password: ***"),
    ("cookie: \x1b[35mcart[0]=1; sid=x\x1b[0m\nn=1", "cookie: ***\nn=1"),
    ('cookie: \x1b[35m"a"; sid=x\x1b[0m', "cookie: ***"),
    ('Authorization: \x1b[35mToken id="1", key="x"\x1b[0m', "Authorization: ***"),
    ('Authorization: \x1b[35mBearer "a x"\x1b[0m', "Authorization: ***"),
    ("Authorization: Basic YTpiYw== n=1", "Authorization: *** n=1"),
    ("password: str = 'x'", "password: ***"),
    ('secret = """a\nb""" n=1', "secret = *** n=1"),
    # The first name's value contains the word that identifies the actual secret.
    ("auth: password='a b' n=1", "auth: *** n=1"),
    ("invalid `token`: password: x", "invalid `token`: *** ***"),
    ("auth: header=Bearer a1b2c3d4", "auth: *** ***"),
    ("token=" * 50 + "x n=1", "token=*** n=1"),
    ("got Bearer 1|a1b2c3d4!e5f6 today", "got Bearer *** today"),
    ("got Basic YWRhOnNlY3JldA== today", "got Basic *** today"),
    ("got eyJhbGciOiJub25lIn0.e30.c2ln today", "got *** today"),
    ("/a?authorization=***&page=2 token=x", "/a?authorization=***&page=2 token=***"),
    ("password:1234 user/password:hunter", "password:*** user/password:***"),
    ("token: 12345 n=1", "token: *** n=1"),
    ("api_key:12345 at token:80", "api_key:*** at token:***"),
    ('{"pwd":123}\n{"n":1}', '{"pwd":"***"}\n{"n":1}'),
    ("DELETE FROM cache failed: token=x", "DELETE FROM cache failed: token=***"),
    ("settings: password = my.secret", "settings: password = ***"),
    ("password=nullable", "password=***"),
    # An escaped line break starts a word.
    (r"got 'a\nBearer a1b2c3d4'", r"got 'a\nBearer ***'"),
    (rf"got 'a\nsk-{KEY}'", r"got 'a\n***'"),
    (r"got 'a\neyJhbGciOiJub25lIn0.e30.c2ln'", r"got 'a\n***'"),
    # Percent-encoded text.
    ("GET /orders/x%20password%3Dhunter3 404", "GET /orders/x%20password%3D*** 404"),
    ("GET /a?q=password%3Dx&n=%201", "GET /a?q=password%3D***&n=%201"),
    ("GET /a?q=my+password%253Dx", "GET /a?q=my+password%253D***"),
    ("GET /a?db=redis%3A%2F%2Fann%3Ax%40cache", "GET /a?db=redis%3A%2F%2F***%40cache"),
    ("GET /a?pass%77ord=x&n=1 200", "GET /a?pass%77ord=***&n=1 200"),
    ("api%5Fkey=x&n%5F1=1", "api%5Fkey=***&n%5F1=1"),
    ("got b'user%5Bapi%5Fkey%5D=x' n=1", "got b'user%5Bapi%5Fkey%5D=***' n=1"),
    ("user%5Bpassword%5D%5B%5D=x&n=1", "user%5Bpassword%5D%5B%5D=***&n=1"),
    ("login%3Apwd=x&n=1", "login%3Apwd=***&n=1"),
    ("GET /a?h=Bearer%20a1b2c3d4", "GET /a?h=Bearer%20***"),
    ("GET /a?f=%7B%22pwd%22%3A%22x%22%7D", "GET /a?f=%7B%22pwd%22%3A%22***%22%7D"),
    # A cause is only kept if it starts with a listed word, and never after a password's name.
    ("Failed to refresh token: correct horse", "Failed to refresh token: *** horse"),
    ("Failed to reset password: no such user", "Failed to reset password: *** such user"),
    ("token: invalid", "token: ***"),
    ("token=invalid n=1", "token=*** n=1"),
    ("secret: 404 n=1", "secret: *** n=1"),
    ("the first token: 12345678 n=1", "the first token: *** n=1"),
    (
        "Payment authorization: declined (no funds), n=1",
        "Payment authorization: *** (no funds), n=1",
    ),
    # A stack trace's last line starts with a class, and not with a name.
    (f"{FRAME}InvalidToken: a1b2c3d4", f"{FRAME}InvalidToken: ***"),
    (f"{FRAME}InvalidToken: bad pwd=x", f"{FRAME}InvalidToken: bad pwd=***"),
    (f"{FRAME}OSError: a\nPassword: my x", f"{FRAME}OSError: a\nPassword: *** x"),
    (f"{FRAME}app.InvalidToken: a1b2c3d4 is old", f"{FRAME}app.InvalidToken: *** is old"),
    (f"{FRAME}app.WrongPassword: hunter", f"{FRAME}app.WrongPassword: ***"),
    # A stack without an exception may be followed by anything.
    (f"{FRAME}Authorization: Token a1b2c3d4", f"{FRAME}Authorization: ***"),
    (f"{FRAME}Cookie: a=b; sid=x", f"{FRAME}Cookie: ***"),
    (f"{FRAME}ApiKey: a1b2c3d4 n=1", f"{FRAME}ApiKey: *** n=1"),
    (f"{FRAME}SECRET: 'a b'", f"{FRAME}SECRET: ***"),
    # Fixed formats.
    (f"POST /bot8123456790:AA{KEY}/sendMessage", "POST /bot8123456790:***/sendMessage"),
    (f"GET /file/bot8123456790%3AAA{KEY}/a", "GET /file/bot8123456790%3A***/a"),
    (f"POST /services/T024BE7LD/B01ABCDEF12/{KEY}", "POST /services/T024BE7LD/B01ABCDEF12/***"),
    (f"POST /api/v10/webhooks/{'7' * 18}/{KEY}?a=1", f"POST /api/v10/webhooks/{'7' * 18}/***?a=1"),
    ("postgresql://ann:a/b+c@db/shop", "postgresql://***@db/shop"),
    ("postgresql://ann:a/b@c@db/shop", "postgresql://***@db/shop"),
    (
        "got Template(strings=('a',), interpolations=(Interpolation('x',",
        "got Template(strings=('a',), interpolations=***",
    ),
    # Database values.
    ("[SQL: x]\n[parameters: ('a]', 'b')]\n(Help)", "[SQL: x]\n[parameters: ***]\n(Help)"),
    ("[parameters: ('truncat", "[parameters: ***]"),
    ("[generated in 0.0001s] ('a', 'b')", "[generated in 0.0001s] ***"),
    ("[raw sql] frozendict({'a': 'b'})", "[raw sql] ***"),
    ("insert into a (pwd) values ('a\ntruncat", "insert into a (pwd) values (***"),
    ("insert into a (pwd) values (?) can't\nn=1", "insert into a (pwd) values (?) can***\nn=1"),
    ("DETAIL:  Failing row contains (1, b).", "DETAIL:  Failing row contains ***"),
    (
        "insert into a (id, password) values (1, 'it''s'),\n(2, ?)\nand 'more'",
        "insert into a (id, password) values (1, ***),\n(2, ?)\nand 'more'",
    ),
    ("-----BEGIN PRIVATE KEY-----\nx\n-----END", "-----BEGIN PRIVATE KEY-----***-----END"),
]


@pytest.mark.security
@pytest.mark.parametrize(("text", "expected"), TEXTS_WITH_SECRETS)
def test_text_redaction(text, expected):
    assert redact_text(text) == expected
    assert redact_text(expected) == expected
    assert redact_text(f"{'x' * 2000} {text}").endswith(f" {expected}")


@pytest.mark.medium
def test_quick_tests_skip_nothing_that_the_patterns_would_redact(monkeypatch):
    rng = random.Random(0)
    # The examples supply the words, so a new credential format is covered once it has an example.
    examples = " ".join(text for text, _ in TEXTS_WITH_SECRETS)
    words = [*re.findall(r"[\w.-]+", examples), *SECRET_NAMES.split(), "reset", DJANGO_TOKEN]
    characters = [*string.punctuation, *string.whitespace, "", "é", "\x1b"]
    texts = [f"{name}{gap}{DJANGO_TOKEN}" for name in ("--token", "reset") for gap in characters]
    for separators in characters, ["", ".", "-", "_"]:
        for _ in range(1000):
            chosen = rng.choices(words, k=rng.randint(1, 3))
            texts.append(rng.choice(separators).join(chosen))

    pieces = re.findall(r"[\w.-]+|\W", examples)
    for _ in range(5000):
        start = rng.randrange(len(pieces))
        chosen = pieces[start : start + rng.randint(2, 12)]
        chosen[rng.randrange(len(chosen))] = rng.choice([*pieces, *SECRET_NAMES.split()])
        texts.append("".join(chosen))
    texts += words
    redacted = [text_patterns.redact_secrets(text) for text in texts]
    single_words = [word for word in texts if re.fullmatch(r"[\w.-]+", word)]
    assert [*map(redact_text, single_words)] == [*map(text_patterns.redact_secrets, single_words)]

    monkeypatch.setattr(secret_clues, "may_name_a_secret", lambda *_: True)
    monkeypatch.setattr(secret_clues, "may_have_parameter", lambda _: True)
    monkeypatch.setattr(secret_clues, "has_encoded_name", lambda _: True)
    monkeypatch.setattr(secret_clues, "may_have_path_token", lambda _: True)
    monkeypatch.setattr(text_patterns, "_may_have_prefixed_key", lambda _: True)

    for text, expected in zip(texts, redacted, strict=True):
        assert text_patterns.redact_secrets(text) == expected, text


@pytest.mark.parametrize(
    "text",
    [
        "max_tokens=5 token_count: 7",
        "exit code=1 key=orders",
        "Basic authentication failed",
        "Basic subscription",
        'UPDATE users SET "password" = %s, token = ? WHERE id = 1',
        "    if not token:\n  File x",
        "if token == expected",
        "['psql', '--password', '--host', 'db']",
        "Unexpected token '<'",
        "UPDATE `users` SET `password` = %s",
        "retrying; token refresh failed with status=401",
        "'password reset failed: timeout'",
        "botocore.exceptions.NoCredentialsError: Unable to locate credentials",
        "jwt.exceptions.ExpiredSignatureError: Signature has expired",
        "failed with ExpiredTokenException: 401 Unauthorized",
        "tokenize.TokenError: ('EOF in multi-line statement', (2, 0))",
        "JWTError: expired",
        "GET http://auth:8080/health failed",
        "GET http://token:8080/health failed",
        "with a as (select 1 from b where token = c.token and pwd = $1::TEXT)",
        "POST /v1/token:refresh?n=1",
        "see token.py:12, and has_token=False, password=None",
        "GET /search?q=rye%20bread%3A%20100%25",
        "INSERT INTO users (name, city) VALUES ('ada', 'Leeds')",
        "SELECT a.id \nFROM a JOIN b ON a.token = b.token \nWHERE a.password = b.password",
        "failed\n[SQL: UPDATE a SET token=b.token\nFROM b]\n(Help)",
        '  File "app.py", line 3, in main\n    token = fetch("ada")\nValueError: no such user',
        "Failed to refresh token: connection refused",
        "Error fetching API token: 503 Service Unavailable",
        "could not load credentials: [Errno 2] No such file or directory",
        "could not load secret: File not found",
        f"{FRAME}cryptography.fernet.InvalidToken: Token has expired",
        "Time to first token: 212 ms, ms/token=12.5",
        "Upgraded to Basic Subscription",
        "token_type=Bearer expires_in=3600",
        "[generated in 3.2s] report.pdf for customer 17",
        "digest aGVsbG8Jwt==",
        "scaled, input_value=512, output_value=2.5",
        "GET /services/Trading/Bonds/getOpenPositionsByAccount",
        "GET /api/webhooks/42/0c9d8f6e-51b7-4c1e-9a53-7be2d1f0a6c4",
        "GET http://mail:8080/users/ann@mill.example and http://mail:{port}/@ann",
        "mongodb://db1:27017,db2:27017/shop?appName=ann@mill",
        "GET /a?origin=http://localhost:3000&next=/home&to=ann@mill.example",
        "[mail](http://mail:8080)/[ann](mailto:ann@mill.example)",
        f"{FRAME}TokenExpired: expired",
        "user%5Bname%5D=ann&sort%5Fkey=1 a%2Bjwt%2Bb==",
        "task-1",
        "sk-SK",
        f"task-{KEY}",
        f"the task-{KEY} and sk-{KEY[1:]}",
    ],
)
def test_harmless_text_is_unchanged(text):
    assert DisplayRedactor().text(text) == text


@pytest.mark.security
@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("password = 'it''s' AND token = $1::TEXT", "password = *** AND token = $1::TEXT"),
        ('"a"."token" = "b"."token" AND otp = 1234', '"a"."token" = "b"."token" AND otp = ***'),
        (
            "connect('host=db password=x', token=token)",
            "connect('host=db password=***', token=token)",
        ),
        ("get('https://ann:x@h', auth=auth)", "get('https://***@h', auth=auth)"),
        ("send(email='a@b', to=User(email=email))", "send(email=***, to=User(email=email))"),
    ],
)
def test_code_only_loses_its_literals(code, expected):
    redactor = SecretScanner(frozenset({"email"}))
    stack_trace = '  | File "app.py", line 3, in main\n  |   {}\n  | OSError: token={}'

    assert redactor.statement(code) == expected
    assert redactor.text(stack_trace.format(code, "x")) == stack_trace.format(expected, "***")


@pytest.mark.security
@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("password = E'x' OR token = N'y'", "password = *** OR token = ***"),
        ("SET password = crypt('x', salt), n = 'a'", "SET password = crypt(***, salt), n = 'a'"),
        ("SET token = lower(b.token), n = 'a'", "SET token = lower(b.token), n = 'a'"),
        ("SELECT 1 /* password=x */ FROM a", "SELECT 1 /* password=*** */ FROM a"),
        ("find {'token': ['x', 'y'], 'n': 'a'}", "find {'token': [***, ***], 'n': 'a'}"),
    ],
)
def test_statement_loses_the_literals_of_calls_and_the_secrets_of_comments(statement, expected):
    assert SecretScanner().statement(statement) == expected


class Signup(pydantic.BaseModel):
    db_password: str = pydantic.Field("", min_length=20)
    email: int = 0
    sacks: int = 0
    settings: pydantic.Json[dict] | None = None
    host: str


@pytest.mark.security
@pytest.mark.parametrize("render", [str, lambda error: repr(str(error))], ids=["str", "escaped"])
@pytest.mark.parametrize(
    ("values", "is_kept"),
    [
        ({"host": "h", "db_password": "quince4471"}, False),
        ({"host": "h", "email": "quince4471"}, False),
        ({"name": "a" * 60, "db_password": "a" * 30 + "quince4471"}, False),
        ({"host": "h", "settings": '{"pwd": "' + "a" * 60 + "quince4471"}, False),
        ({"host": "h", "db_password": "x", "sacks": "quince4471"}, True),
    ],
)
def test_validation_error_only_loses_private_inputs_and_containers(values, is_kept, render):
    with pytest.raises(pydantic.ValidationError) as raised:
        Signup(**values)

    redacted = SecretScanner(frozenset({"email"})).text(render(raised.value))

    assert "quince4471" in str(raised.value)
    assert ("quince4471" in redacted) == is_kept
    assert "input_type=" in redacted


@pytest.mark.security
def test_t_string_is_rendered_without_its_private_values():
    class Wrapped:
        def __str__(self):
            return "x"

        def __repr__(self):
            return "Wrapped()"

    customer = SimpleNamespace(email="a@b", api_key="x")
    table, value, wrapped = "orders", "x", Wrapped()
    inner = t"pwd={value}"
    template = t"{customer.email} {customer.api_key} {wrapped!s} {table:i} {7:>9} {inner}"

    assert SecretScanner(frozenset({"email"})).value([template, t"{table}"]) == [
        "*** *** Wrapped() orders 7 pwd=***",
        "orders",
    ]
    assert plain(t"pwd={value}") == "pwd={value}"


@pytest.mark.security
def test_sensitive_key_is_masked_in_a_list_of_pairs():
    pairs = [["email", "a@b"], ["town", "Leeds"]]
    expected = [["email", "***"], ["town", "Leeds"]]
    keys = frozenset({"email"})

    assert SecretScanner(keys, finds_secrets=False).value(pairs) == expected
    assert mask_keys(pairs, keys) == expected


@pytest.mark.security
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("UID=app;PWD=x;n=1", "UID=app;PWD=***;n=1"),
        ("host=db password = 'a b' n=1", "host=db password = *** n=1"),
        ("got eyJhbGciOiJub25lIn0.e30.c2ln", "got ***"),
        ("-----BEGIN PRIVATE KEY-----\nx\n-----END", "-----BEGIN PRIVATE KEY-----***-----END"),
        ("postgresql://ann:a/b@db/shop", "postgresql://***@db/shop"),
        ('{"a": "token=", "b": "cookie=x", "n": 1}', '{"a": "token=", "b": "cookie=***", "n": 1}'),
        ('["--token", "x=", "pwd=x", 1]', '["--token", "x=", "pwd=***", 1]'),
        ('["pwd=x", 1]', '["pwd=***", 1]'),
        ("user%5Bpwd%5D=x&n=1", "user%5Bpwd%5D=***&n=1"),
        ("n=1&api%5Fkey=x", "n=1&api%5Fkey=***"),
        ("https://h/a?pass%77ord=x&n=1", "https://h/a?pass%77ord=***&n=1"),
        ("mongodb://a:27017,b:27017/c?app=d@e", "mongodb://a:27017,b:27017/c?app=d@e"),
        ("secrets:read n=1", "secrets:read n=1"),
        ("sk-bratislava-warehouse-north", "sk-bratislava-warehouse-north"),
        ("docker://shop:v1/base@sha256:ab12", "docker://shop:v1/base@sha256:ab12"),
    ],
)
def test_declared_string_only_loses_certain_secrets(text, expected):
    assert SecretScanner().declared_text(text) == expected


@pytest.mark.security
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"token": {"a": ["x"], "b": "y"}, "n": 1}, {"token": "***", "n": 1}),
        ({"note": "Cookie: a=x", "has_token": True}, {"note": "Cookie: ***", "has_token": True}),
        ({"body": '{"pwd": ["x"]}', "n": "é"}, {"body": '{"pwd": "***"}', "n": "é"}),
        ([["x-api-key", "x"], {"email": [1]}], [["x-api-key", "***"], {"email": "***"}]),
        ({"redis://a:x@h": 1, "password": None}, {"redis://***@h": 1, "password": None}),
    ],
)
def test_json_stays_valid(value, expected):
    redacted = SecretScanner(frozenset({"email"})).text(json.dumps(value, indent=2))

    assert json.loads(redacted) == expected


@pytest.mark.security
@pytest.mark.parametrize("finds_secrets", [True, False])
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Order(email='a@b', n=1)", "Order(email=***, n=1)"),
        ("sent \x1b[36memail\x1b[0m=a@b n=1", "sent email=*** n=1"),
        ("{'email': 'a b', 'n': 1}", "{'email': ***, 'n': 1}"),
        ("Order(email=Address(home=('a', 'b'), work='c'))", "Order(email=***"),
        ("user%5Bemail%5D=a%40b&n=1", "user%5Bemail%5D=***&n=1"),
        ('name="email"\r\n\r\na@b\r\n--', 'name="email"\r\n\r\n***\r\n--'),
        ("Unknown email: try again", "Unknown email: try again"),
        ("WHERE email = ? AND has_email=1", "WHERE email = ? AND has_email=1"),
    ],
)
def test_sensitive_keys_are_masked_where_they_are_printed_as_fields(text, expected, finds_secrets):
    assert SecretScanner(frozenset({"email"}), finds_secrets).text(text) == expected


@pytest.mark.security
def test_bytes_are_only_decoded_if_they_contain_or_name_a_private_value():
    redactor = SecretScanner(frozenset({"email"}))
    value = {b"email": b"a@b", "headers": [(b"cookie", b"a=x")], "body": "é&pwd=x".encode()}

    assert redactor.value(redactor.simplify([value, b"AB12"])) == [
        {"email": "***", "headers": [["cookie", "***"]], "body": "é&pwd=***"},
        b"AB12".hex(),
    ]
    assert redactor.value((b"pwd=x", b"\xff", 7)) == (b"pwd=***", b"\xff", 7)


def test_object_is_only_converted_if_it_contains_a_secret():
    harmless = SimpleNamespace(user="ada")

    assert SecretScanner().value([harmless, SimpleNamespace(pwd="x")]) == [
        harmless,
        "namespace(pwd=***)",
    ]


def test_colors_of_harmless_text_are_removed_for_display_only():
    text = "\x1b[36muser\x1b[0m=ada"
    assert DisplayRedactor().text(text) == "user=ada"
    assert redact_text(text) == text


def test_pairs_in_structured_values_are_redacted():
    pairs = [["X-Api-Key", "x"], ["host", "h"], ["a password", "b"]]
    assert DisplayRedactor().attributes({"headers": pairs}) == {
        "headers": [["X-Api-Key", "***"], *pairs[1:]]
    }


@pytest.mark.security
def test_paths_in_text_are_redacted_once_their_route_is_known():
    redactor = DisplayRedactor()
    for route in "/reset/<token>", "/<token>", "/orders/<id>":
        assert redactor.attributes({"http.route": route}) == {"http.route": route}

    assert redactor.text("GET http://h/reset/x?n=1") == "GET http://h/reset/***?n=1"
    assert redactor.text("failed (/reset/x).") == "failed (/reset/***)."
    for text in "GET /reset/<token>", 'File "/app/reset/views.py"', "GET /orders/7":
        assert redactor.text(text) == text


@pytest.mark.medium
def test_sensitive_log_fields_come_from_the_applications_catalogs(monkeypatch):
    own = load_text(
        "{catalog: bank, version: 1.0.0, brief: A bank, fields: "
        "{iban: {type: string, brief: An account, sensitivity: sensitive}}}"
    )
    catalog = Catalog([own, *load("modboss").documents])
    monkeypatch.setattr(bound_rules, "bridges", [SimpleNamespace(loaded_catalog=catalog)])
    catalog.govern(Telemetry())
    assert bound_rules.current_redactor().values.keys == {"iban", "bank.iban"}


REPEATED_UNITS = r"""
    a a. aA - --a ? ?a &a= ?token= %3F %5B ?%5B :// ://a: ://: @ / /reset/ [ ( { \ eyJ cookie:
    token= token=[ token=a, token=a,b (' ('a',' ('a'," token=\" token=%( token=:
    reset reset%2F /a1 %3A --a',' password % ?% %25 ?a+ ` `token`= token=''' token=cookie:
    netloc=' netloc='a: a%5F '%5F token=***) sk- .sk-a ask- TokenError: a.TokenError
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "unit",
    [
        *REPEATED_UNITS.split(),
        " ",
        "a ",
        "'a b",
        "\x1b[1",
        "bearer ",
        "TokenError: ",
        "TokenError: a1",
        "[no key",
        "insert into a (",
        "insert into a (pwd) values '",
        "\n[SQL: token=a ",
        "\n[SQL: token=a(/*",
        '\n  File "token=a',
        "%3Dtoken",
        "token:1",
        '"a ',
        "-----BEGIN PRIVATE KEY-----",
    ],
)
def test_redaction_takes_linear_time(unit):
    def cpu_seconds(length):
        text = unit * (length // len(unit))
        redactor = DisplayRedactor()
        redactor.attributes({"http.route": "/reset/{token}"})
        started = time.thread_time()
        for each in text, f"token={text}", f"token=[{text}", f"://{text}@=", f"/reset/{text}":
            redactor.attributes({"url.full": each, "http.route": f"/{{token}}/{each}"})
        return time.thread_time() - started

    # On a shared machine, even CPU time has outliers, and noise only ever adds to it.
    fastest = min(cpu_seconds(32_000) for _ in range(3))

    # Quadratic behavior would take 256 times as long.
    assert fastest < 80 * cpu_seconds(2_000) + 0.05


@pytest.mark.parametrize("unit", ["a ", "a", "'", ", '", "token=", "token=' ", "token=a ", "\\"])
def test_redaction_of_printed_fields_takes_linear_time(unit):
    def cpu_seconds(length):
        started = time.thread_time()
        mask_printed_fields("token=" + unit * (length // len(unit)), frozenset())
        return time.thread_time() - started

    assert min(cpu_seconds(32_000) for _ in range(3)) < 80 * cpu_seconds(2_000) + 0.05


@pytest.mark.parametrize(
    "prefix",
    [
        "insertmanyvalues 2/2 (ordered; batch not supported)",
        "caching disabled 0.0001s",
        "dialect a+b does not support caching 0.0001s (insertmanyvalues) 1/2 (ordered)",
    ],
)
def test_statement_log_is_redacted_after_every_prefix(prefix):
    assert DisplayRedactor().text(f"[{prefix}] ('hunter2',)") == f"[{prefix}] ***"


def test_argument_after_a_secret_option_is_redacted_in_a_list():
    arguments = ["dump", "--password", "hunter2", "--token", "--host", "db", 7]
    expected = ["dump", "--password", "***", "--token", "--host", "db", 7]
    assert DisplayRedactor().attributes({"argv": arguments}) == {"argv": expected}


def test_subclass_can_extend_the_redaction_of_text():
    class CustomSecrets(DisplayRedactor):
        def text(self, text):
            return super().text(text).replace("ada", "***")

    item = {"body": "ada", "attributes": {"users": ["ada"]}}
    assert CustomSecrets().record(item) == {"body": "***", "attributes": {"users": ["***"]}}


def test_rules_that_are_skipped_for_paths_and_addresses_would_not_change_them(monkeypatch):
    rng = random.Random(7)
    words = ["password", "token", "Bearer", "basic", "--secret", "hunter2hunter2", "5B", "https"]
    parts = [*words, *"_./@+-", "//"]
    texts = ["".join(rng.choices(parts, k=rng.randint(2, 8))) for _ in range(2000)]
    assert all(map(text_patterns._PATH_OR_ADDRESS.fullmatch, texts))
    redacted = [text_patterns.redact_secrets(text) for text in texts]

    monkeypatch.setattr(text_patterns, "_PATH_OR_ADDRESS", re.compile(""))

    assert [text_patterns.redact_secrets(text) for text in texts] == redacted
