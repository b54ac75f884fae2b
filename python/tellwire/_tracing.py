"""OpenTelemetry traces, which continue from the sender of a message into its handler.

The package does not depend on OpenTelemetry, and uses it only if the application has imported it.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, aclosing, contextmanager
from functools import partial
from types import AsyncGeneratorType, GeneratorType
from typing import Any

from tellwire import _native
from tellwire._errors import leaf_errors

Headers = tuple[str, str]
"""The values of a `traceparent` and a `tracestate` header."""
_Enter = Callable[[], AbstractContextManager[None]]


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
                if not all(getattr(each, "_is_refusal", False) for each in leaf_errors(error)):
                    span.set_status(self._api.StatusCode.ERROR, type(error).__name__)
                raise

    def within(self, enter: _Enter, function: Callable[..., Any], *, is_async: bool) -> Any:
        """Return a function that calls a handler in the span that `enter` opens."""

        async def call_async(*arguments: object) -> Any:
            with enter():
                return self._trace_stream(await function(*arguments))

        def call(*arguments: object) -> Any:
            with enter():
                return self._trace_stream(function(*arguments))

        return call_async if is_async else call

    def _trace_stream(self, result: Any) -> Any:
        """Give a generator its own span, because it runs after its handler's span has ended."""
        if isinstance(result, (GeneratorType, AsyncGeneratorType)) and (parent := self.current()):
            enter = partial(self.span, "stream", parent, {})
            is_async = isinstance(result, AsyncGeneratorType)
            return _items_async(enter, result) if is_async else _items(enter, result)
        return result


def start() -> Tracing | None:
    """Make messages carry the sender's trace, if the application has imported OpenTelemetry."""
    if "opentelemetry.trace" not in sys.modules:
        return None
    tracing = Tracing()
    _native.trace_with(tracing.current)
    return tracing


def _items(enter: _Enter, items: Any) -> Iterator[Any]:
    with enter():
        yield from items


async def _items_async(enter: _Enter, items: Any) -> AsyncIterator[Any]:
    with enter():
        async with aclosing(items):
            async for item in items:
                yield item
