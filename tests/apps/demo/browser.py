# SPDX-License-Identifier: Apache-2.0
"""Controls a headless Chromium through the DevTools protocol.

It uses `--remote-debugging-pipe`, which exchanges null-terminated JSON messages over two pipes.
That needs neither a library nor a port, and no other process can reach the browser. Scripts import
this file on its own, so it must only import the standard library.

Reference: https://chromedevtools.github.io/devtools-protocol/
"""

from __future__ import annotations

import base64
import fcntl
import json
import os
import select
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self

__all__ = ["Browser", "Page"]

# Like `WAIT_TIMEOUT_S`, but longer, because some pages follow the demo, which runs for a minute.
_TIMEOUT_S: Final = max(float(os.environ.get("HELIOGRAPH_TEST_TIMEOUT", "0")), 90.0)
_FLAGS: Final = (
    "--headless=new",
    "--disable-dev-shm-usage",  # /dev/shm is small in containers
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-backgrounding-occluded-windows",  # keep rendering hidden pages
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-extensions",
    "--disable-sync",
    "--no-first-run",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    "--remote-debugging-pipe",
)


class Browser:
    """A Chromium process, which runs until `close` is called.

    Args:
        program: The Chromium executable.
        folder: The directory for its profile and its log.
    """

    def __init__(self, program: Path, folder: Path) -> None:
        child_in, parent_out = _pipe()
        parent_in, child_out = _pipe()
        sandbox = ["--no-sandbox"] if os.geteuid() == 0 else []
        flags = [*_FLAGS, *sandbox, f"--user-data-dir={folder / 'profile'}", "about:blank"]
        log = os.open(folder / "chromium.log", os.O_WRONLY | os.O_CREAT, 0o600)
        # The protocol uses descriptors 3 and 4. The log's descriptor may be one of those, so it is
        # duplicated first. The pipes' descriptors are higher.
        self._pid = os.posix_spawn(
            program,
            [str(program), *flags],
            os.environ,
            file_actions=[
                (os.POSIX_SPAWN_DUP2, log, 1),
                (os.POSIX_SPAWN_DUP2, log, 2),
                (os.POSIX_SPAWN_DUP2, child_in, 3),
                (os.POSIX_SPAWN_DUP2, child_out, 4),
            ],
            setpgroup=0,
        )
        for descriptor in (child_in, child_out, log):
            os.close(descriptor)
        self._in, self._out = parent_in, parent_out
        self._buffer = b""
        self._last_id = 0
        self._pages: dict[str, Page] = {}

    def page(self, url: str, *, width: int = 1280, height: int = 800, dark: bool = False) -> Page:
        """Open `url` in a new window."""
        window = {"url": "about:blank", "newWindow": True}
        target = self.call("Target.createTarget", window)["targetId"]
        session = self.call("Target.attachToTarget", {"targetId": target, "flatten": True})
        page = Page(self, target, session["sessionId"])
        self._pages[page.session] = page
        for domain in ("Page", "Runtime", "Log"):
            page.call(f"{domain}.enable")
        page.resize(width, height)
        page.prefer(dark=dark)
        page.call("Page.navigate", {"url": url})
        return page

    def call(
        self, method: str, parameters: dict[str, Any] | None = None, session: str | None = None
    ) -> dict[str, Any]:
        """Call a method of the protocol and return its result.

        Raises:
            RuntimeError: The browser responded with an error, or has exited.
            TimeoutError: The browser did not respond.
        """
        self._last_id += 1
        message = {"id": self._last_id, "method": method, "params": parameters or {}}
        if session is not None:
            message["sessionId"] = session
        data = json.dumps(message).encode() + b"\0"
        while data:
            data = data[os.write(self._out, data) :]
        deadline = time.monotonic() + _TIMEOUT_S
        while True:
            response = self._read_message(deadline, method)
            if response.get("id") == self._last_id:
                if "error" in response:
                    raise RuntimeError(f"{method}: {response['error']['message']}")
                result: dict[str, Any] = response["result"]
                return result
            page = self._pages.get(response.get("sessionId", ""))
            if page is not None:
                page.handle_event(response)

    def _read_message(self, deadline: float, method: str) -> dict[str, Any]:
        while b"\0" not in self._buffer:
            ready, _, _ = select.select([self._in], [], [], max(0.0, deadline - time.monotonic()))
            if not ready:
                raise TimeoutError(f"no response to {method}")
            part = os.read(self._in, 2**16)
            if not part:
                raise RuntimeError("the browser has exited")
            self._buffer += part
        line, _, self._buffer = self._buffer.partition(b"\0")
        message: dict[str, Any] = json.loads(line)
        return message

    def close_page(self, page: Page) -> None:
        """Close a page."""
        del self._pages[page.session]
        self.call("Target.closeTarget", {"targetId": page.target})

    def close(self) -> None:
        """Close the browser, or kill it if it doesn't exit in time."""
        with suppress(RuntimeError, OSError):  # it may exit before it responds
            self.call("Browser.close")
        deadline = time.monotonic() + _TIMEOUT_S
        while os.waitpid(self._pid, os.WNOHANG) == (0, 0):
            if time.monotonic() > deadline:
                os.killpg(self._pid, signal.SIGKILL)
            time.sleep(0.02)
        for descriptor in (self._in, self._out):
            os.close(descriptor)


class Page:
    """A page in its own window, which closes at the end of a `with` block.

    Attributes:
        session: The DevTools session ID.
        target: The DevTools target ID.
        errors: The uncaught exceptions, errors and warnings from the page's console.
    """

    def __init__(self, browser: Browser, target: str, session: str) -> None:
        self._browser = browser
        self.target = target
        self.session = session
        self.errors: list[str] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self._browser.close_page(self)

    def call(self, method: str, parameters: dict[str, Any] | None = None) -> dict[str, Any]:
        """Call a method of the protocol for this page."""
        return self._browser.call(method, parameters, self.session)

    def handle_event(self, message: dict[str, Any]) -> None:
        """Handle a protocol event, and record it in `errors` if it reports one."""
        params = message.get("params", {})
        match message.get("method"):
            case "Runtime.exceptionThrown":
                details = params["exceptionDetails"]
                self.errors.append(
                    details.get("exception", details).get("description", str(params))
                )
            case "Runtime.consoleAPICalled" if params["type"] in {"error", "warning", "assert"}:
                self.errors.append(str([arg.get("value") for arg in params["args"]]))
            case "Log.entryAdded" if params["entry"]["level"] in {"error", "warning"}:
                entry = params["entry"]
                self.errors.append(f"{entry['text']} {entry.get('url', '')}".strip())

    def resize(self, width: int, height: int) -> None:
        """Set the viewport's size in pixels."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 640}
        self.call("Emulation.setDeviceMetricsOverride", size)

    def prefer(self, *, dark: bool) -> None:
        """Emulate a preference for a dark or a light color scheme."""
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.call("Emulation.setEmulatedMedia", {"features": [scheme]})

    def do(self, script: str) -> Any:
        """Evaluate a JavaScript expression, await it if it is a promise, and return its value.

        Raises:
            AssertionError: The expression threw an exception.
        """
        options = {"returnByValue": True, "awaitPromise": True, "userGesture": True}
        response = self.call("Runtime.evaluate", {"expression": script, **options})
        details = response.get("exceptionDetails")
        if details is not None:
            description = details.get("exception", {}).get("description", details["text"])
            raise AssertionError(f"{script}: {description}")
        return response["result"].get("value")

    def wait(self, condition: str) -> Any:
        """Evaluate a JavaScript expression on every frame until it is truthy, and return it.

        Raises:
            AssertionError: The wait timed out. The message includes the page's text.
        """
        self.call("Page.bringToFront")  # hidden pages get no animation frames
        limit = 1000 * (_TIMEOUT_S - 5)
        polling = f"""new Promise((resolve) => {{
            const deadline = performance.now() + {limit};
            const check = () => {{
                let value = null;
                try {{ value = {condition}; }} catch (error) {{ value = null; }}
                if (value || performance.now() > deadline) resolve(value instanceof Node || value);
                else requestAnimationFrame(check);
            }};
            check();
        }})"""
        value = self.do(polling)
        if not value:
            shown = str(self.do("document.body.innerText"))[:2000]
            raise AssertionError(
                f"timed out waiting for {condition}; errors {self.errors}; {shown}"
            )
        return value

    def text(self, selector: str) -> str:
        """Return the visible text of the first element that matches `selector`."""
        element = f"document.querySelector({json.dumps(selector)})"
        return str(self.do(f"{element}.innerText ?? {element}.textContent"))

    def count(self, selector: str) -> int:
        """Return the number of elements that match `selector`."""
        return int(self.do(f"document.querySelectorAll({json.dumps(selector)}).length"))

    def click(self, selector: str) -> None:
        """Click on the middle of an element with the mouse."""
        place = self.do(
            f"""(() => {{
                const element = document.querySelector({json.dumps(selector)});
                element.scrollIntoView({{block: "center"}});
                const box = element.getBoundingClientRect();
                return {{x: box.x + box.width / 2, y: box.y + box.height / 2}};
            }})()"""
        )
        for kind in ("mousePressed", "mouseReleased"):
            event = {"type": kind, **place, "button": "left", "clickCount": 1}
            self.call("Input.dispatchMouseEvent", event)

    def press(self, *keys: str) -> None:
        """Press keys, one after another."""
        codes = {"Tab": 9, "Enter": 13, "Escape": 27, "Home": 36, "End": 35}
        codes |= {"ArrowUp": 38, "ArrowDown": 40, "/": 191}
        for key in keys:
            event: dict[str, Any] = {"key": key, "code": key, "windowsVirtualKeyCode": codes[key]}
            if key == "Enter":
                event["text"] = "\r"
            self.call("Input.dispatchKeyEvent", {"type": "keyDown", **event})
            self.call("Input.dispatchKeyEvent", {"type": "keyUp", **event})

    def write(self, selector: str, text: str) -> None:
        """Replace the contents of an input field."""
        element = f"document.querySelector({json.dumps(selector)})"
        self.do(f"({element}.focus(), {element}.select())")
        if text:
            self.call("Input.insertText", {"text": text})
        else:
            self.press_delete()

    def press_delete(self) -> None:
        """Delete the selection."""
        event = {"key": "Delete", "code": "Delete", "windowsVirtualKeyCode": 46}
        for kind in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", {"type": kind, **event})

    def choose(self, selector: str, value: str) -> None:
        """Select an option of a `<select>` element."""
        self.do(
            f"""(() => {{
                const element = document.querySelector({json.dumps(selector)});
                element.value = {json.dumps(value)};
                element.dispatchEvent(new Event("change", {{bubbles: true}}));
            }})()"""
        )

    def picture(self, *, whole: bool = False) -> bytes:
        """Return a PNG screenshot of the viewport, or with `whole`, of the entire page."""
        self.call("Page.bringToFront")
        options = {"format": "png", "captureBeyondViewport": whole}
        return base64.b64decode(self.call("Page.captureScreenshot", options)["data"])


def _pipe() -> tuple[int, int]:
    """Create a pipe whose descriptors are at least 10, so that they can't be 3 or 4."""
    ends = []
    for descriptor in os.pipe():
        ends.append(fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, 10))
        os.close(descriptor)
    reading, writing = ends
    return reading, writing
