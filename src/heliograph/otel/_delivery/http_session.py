# SPDX-License-Identifier: Apache-2.0
"""Sends OTLP/HTTP requests through the `requests.Session` of a credential provider."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Any

import certifi
import requests
from urllib3 import HTTPResponse, exceptions

from heliograph.otel._delivery.http_settings import find_trusted_path, read_bundle
from heliograph.otel._settings.variable_parsing import loopback_host
lazy from heliograph.otel._settings.configuration import Destination


class SessionClient:
    """Adapts a `requests.Session` to the part of urllib3's interface that `HttpExporter` uses."""

    def __init__(self, session: requests.Session, destination: Destination) -> None:
        self._session = session
        self._options: dict[str, Any] = {"allow_redirects": False}
        if destination.certificate_file is not None:
            self._options["verify"] = destination.certificate_file
        if destination.secure and destination.client_certificate_file is not None:
            files = destination.client_certificate_file, destination.client_key_file
            self._options["cert"] = files
        self._direct_host = loopback_host(destination.endpoint)
        self._uses_certifi = (
            destination.secure and session.verify is True and not find_trusted_path(destination)
        )
        self._bundle_copy: IO[bytes] | None = None

    def urlopen(
        self,
        method: str,
        url: str,
        *,
        body: bytes,
        headers: Mapping[str, str],
        timeout: float,
        **_: object,
    ) -> HTTPResponse:
        """Send a request through the session, and raise what urllib3 would if that fails."""
        if self._uses_certifi:
            with suppress(OSError):  # the request reports it, if it needs the file
                self._replace_unreadable_bundle()
        try:
            response = self._session.request(
                method,
                url,
                data=body,
                headers=dict(headers),
                timeout=timeout,
                # A proxy can't reach a collector on localhost.
                proxies={"no_proxy": self._direct_host} if self._direct_host else None,
                **self._options,
            )
        except requests.Timeout as failure:
            raise TimeoutError from failure
        except requests.exceptions.SSLError as failure:
            raise exceptions.SSLError(failure) from failure
        except requests.RequestException:
            raise
        except Exception as failure:  # noqa: BLE001 - such as a failure to refresh a token
            raise ConnectionError(f"the credential provider failed: {failure!r}") from None
        # The session has already decoded the body, so the original encoding and length don't apply.
        relevant = {"content-type", "date", "retry-after"}
        return HTTPResponse(
            BytesIO(response.content),
            {name: value for name, value in response.headers.items() if name.lower() in relevant},
            response.status_code,
            reason=response.reason,
            preload_content=False,
        )

    def _replace_unreadable_bundle(self) -> None:
        """Use a private copy of certifi's file if the installation is no longer readable.

        requests only takes a path, which it checks before every request.
        """
        with suppress(OSError), Path(self._options.get("verify") or certifi.where()).open("rb"):
            return
        certificates = read_bundle(certifi.where())
        self._remove_bundle_copy()
        self._bundle_copy = copy = NamedTemporaryFile(suffix=".pem")  # noqa: SIM115 - see `close`
        copy.write(certificates.encode())
        copy.flush()
        self._options["verify"] = copy.name

    def _remove_bundle_copy(self) -> None:
        if self._bundle_copy is not None:
            self._bundle_copy.close()

    def close(self) -> None:
        """Close the session's connections."""
        self._remove_bundle_copy()
        self._session.close()
