# SPDX-License-Identifier: Apache-2.0
"""Proxy, TLS and authentication settings for OTLP/HTTP, read the way `requests` reads them.

OpenTelemetry's exporters use `requests`, so deployments rely on its environment variables. It is
slow to import, and is therefore only used if a proxy is configured.
"""

from __future__ import annotations

import netrc
import os
import sys
from base64 import b64encode
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit
lazy from urllib.request import getproxies

import certifi
from urllib3 import PoolManager, util
from urllib3.util import parse_url
lazy from requests.adapters import HTTPAdapter
lazy from requests.utils import get_environ_proxies, select_proxy

from heliograph._util.lazy_patterns import lazy_pattern
from heliograph._util.preloading import preload
from heliograph.otel._settings.variable_parsing import loopback_host
lazy from heliograph.otel._settings.configuration import Destination

_SCHEME_PATTERN: Final = lazy_pattern(r"\w+://")


def preload_settings(destination: Destination) -> None:
    """Load what the requests to a destination need from the installation, while it is readable."""
    if not loopback_host(destination.endpoint) and _has_proxy_settings():
        with suppress(ImportError):  # the first export reports it
            preload(HTTPAdapter)
    if urlsplit(destination.endpoint).scheme == "https":
        with suppress(OSError):  # as above
            _tls_options(destination)


def find_proxy(endpoint: str) -> str | None:
    """Return the URL of the proxy for an endpoint, or None to connect directly.

    Raises:
        ValueError: If the proxy's URL is invalid. The message omits the URL, because a password
            can't be located reliably in a URL that doesn't parse.
    """
    # A proxy can't reach a collector on localhost.
    if loopback_host(endpoint) or not _has_proxy_settings():
        return None
    proxy = select_proxy(endpoint, get_environ_proxies(endpoint))
    if not proxy:
        return None
    url = proxy if _SCHEME_PATTERN.match(proxy) else f"http://{proxy}"
    if not _is_valid_proxy_url(url):
        raise ValueError(
            "invalid proxy URL in the environment: expected http://user:password@host:port, "
            "with special characters in the password percent-encoded"
        )
    return url


def _has_proxy_settings() -> bool:
    # On Linux, only the environment has them.
    if sys.platform == "linux" and not any(name.lower().endswith("_proxy") for name in os.environ):
        return False
    return bool(getproxies().keys() - {"no"})


def _is_valid_proxy_url(url: str) -> bool:
    try:
        urlsplit(url)
        parts = parse_url(url)
    except ValueError:
        return False
    # An unescaped `/`, `?` or `#` in a password moves the rest of it behind the host.
    return bool(parts.host) and "@" not in f"{parts.path}{parts.query}{parts.fragment}"


def create_pool_manager(destination: Destination, proxy: str | None) -> PoolManager:
    """Return a pool manager with the destination's certificates, which uses `proxy` if given."""
    uses_tls = any(urlsplit(url).scheme == "https" for url in (destination.endpoint, proxy or ""))
    options = _tls_options(destination) if uses_tls else {}
    if proxy is None:
        return PoolManager(**options)
    manager: PoolManager = HTTPAdapter(pool_maxsize=1).proxy_manager_for(proxy, **options)
    return manager


def find_trusted_path(destination: Destination) -> str | None:
    """Return the path of the CA certificates, or None if certifi's apply."""
    return (
        destination.certificate_file
        or os.environ.get("REQUESTS_CA_BUNDLE")
        or os.environ.get("CURL_CA_BUNDLE")
        or None
    )


def _tls_options(destination: Destination) -> dict[str, Any]:
    options: dict[str, Any]
    if trusted := find_trusted_path(destination):
        options = {"ca_cert_dir" if Path(trusted).is_dir() else "ca_certs": trusted}
    else:
        options = {"ca_cert_data": read_bundle(certifi.where())}
    if destination.client_certificate_file is not None:
        options["cert_file"] = destination.client_certificate_file
        options["key_file"] = destination.client_key_file
    return options


def adapt_to_pyopenssl(connection: Any) -> None:
    """Pass certifi's file if the application has injected pyOpenSSL, which can't take its text."""
    if getattr(util, "IS_PYOPENSSL", False) and getattr(connection, "ca_cert_data", None):
        connection.ca_cert_data = None
        connection.ca_certs = certifi.where()


@lru_cache(maxsize=1)
def read_bundle(path: str) -> str:
    """Return certifi's certificates. urllib3 would read the file again for each connection."""
    return Path(path).read_text("ascii", errors="ignore")  # only comments have other characters


def basic_auth_header(endpoint: str) -> dict[str, str]:
    """Return the header for the credentials in `~/.netrc` or else in the URL, if there are any."""
    url = urlsplit(endpoint)
    credentials = _netrc_credentials(url.hostname or "")
    if credentials is None and url.password is not None:
        credentials = unquote(f"{url.username}:{url.password}")
    if credentials is None:
        return {}
    try:
        encoded = credentials.encode("latin-1")  # as in `requests`
    except UnicodeEncodeError:
        encoded = credentials.encode()  # RFC 7617, section 2.1
    return {"authorization": f"Basic {b64encode(encoded).decode()}"}


def _netrc_credentials(host: str) -> str | None:
    names = [os.environ["NETRC"]] if "NETRC" in os.environ else ["~/.netrc", "~/_netrc"]
    for name in names:
        # `expanduser` raises RuntimeError if the user has no home directory.
        with suppress(OSError, RuntimeError, UnicodeError, netrc.NetrcParseError):
            entry = netrc.netrc(Path(name).expanduser()).authenticators(host)
            return f"{entry[0] or entry[1]}:{entry[2]}" if entry and any(entry) else None
    return None
