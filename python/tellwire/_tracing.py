"""OpenTelemetry traces, which continue from the sender of a message into its handler.

The package does not depend on OpenTelemetry, and uses it only if the application has imported it.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from tellwire import _native

Headers = tuple[str, str]
"""The values of a `traceparent` and a `tracestate` header."""


class Tracing:
    """The parts of the OpenTelemetry API that a node uses."""

    def __init__(self) -> None:
        self._api: Any = importlib.import_module("opentelemetry.trace")
        module: Any = importlib.import_module("opentelemetry.trace.propagation.tracecontext")
        self._propagator = module.TraceContextTextMapPropagator()
        self._tracer = self._api.get_tracer("tellwire")

    def current(self) -> Headers | None:
        """Return the context of the current span, or `None` outside a trace."""
        headers: dict[str, str] = {}
        self._propagator.inject(headers)
        return (headers["traceparent"], headers.get("tracestate", "")) if headers else None

    @contextmanager
    def span(self, name: str, parent: Headers, attributes: dict[str, str]) -> Iterator[None]:
        """Run a handler in a child of the span in which its message was sent."""
        headers = {"traceparent": parent[0], "tracestate": parent[1]}
        with self._tracer.start_as_current_span(
            name,
            self._propagator.extract(headers),
            self._api.SpanKind.CONSUMER,
            attributes,
            record_exception=False,
            set_status_on_exception=False,
        ) as span:
            try:
                yield
            except Exception as error:
                # The text of an exception may quote a message, and a refusal is not a failure.
                if not getattr(error, "_is_refusal", False):
                    span.set_status(self._api.StatusCode.ERROR, type(error).__name__)
                raise


def start() -> Tracing | None:
    """Make messages carry the sender's trace, if the application has imported OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    tracing = Tracing()
    _native.trace_with(tracing.current)
    return tracing


def within(enter: Callable[[], Any], function: Callable[..., Any], *, is_async: bool) -> Any:
    """Return a function that calls `function` within the context manager that `enter` returns."""

    async def call_async(*arguments: object) -> Any:
        with enter():
            return await function(*arguments)

    def call(*arguments: object) -> Any:
        with enter():
            return function(*arguments)

    return call_async if is_async else call
