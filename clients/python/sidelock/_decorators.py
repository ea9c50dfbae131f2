"""Decorated functions: each call holds a lock until all its work is done."""

import asyncio
import concurrent.futures
import contextlib
import functools
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from contextvars import ContextVar
from typing import Any, ParamSpec, TypeVar, cast

from ._lifecycle import Request

P = ParamSpec("P")
T = TypeVar("T")
L = TypeVar("L")  # a lock object

_LAZY = (Iterator, AsyncIterator, AbstractContextManager, AbstractAsyncContextManager)


def locked_function(
    make: Callable[[Request], AbstractContextManager[L]], current: ContextVar[L], request: Request, function: Callable[P, T]
) -> Callable[P, T]:
    if inspect.iscoroutinefunction(function) or _is_generator_function(function):
        raise _refusal(function)

    @functools.wraps(function)
    def locked(*args: P.args, **kwargs: P.kwargs) -> T:
        result: Any = None  # if a release from elsewhere ends the call
        with make(request.for_call(args, kwargs)) as held:
            outer = current.set(held)
            try:
                result = function(*args, **kwargs)
            finally:
                current.reset(outer)
            if isinstance(result, concurrent.futures.Future):
                with contextlib.suppress(concurrent.futures.CancelledError):
                    result.exception()
            else:
                _refuse_pending(function, result)
        return cast(T, result)

    return locked


def locked_coroutine_function(
    make: Callable[[Request], AbstractAsyncContextManager[L]],
    current: ContextVar[L],
    request: Request,
    function: Callable[P, Awaitable[T]],
) -> Callable[P, Coroutine[Any, Any, T]]:
    if _is_generator_function(function):
        raise _refusal(function)

    @functools.wraps(function)
    async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
        result: Any = None  # if a release from elsewhere ends the call
        async with make(request.for_call(args, kwargs)) as held:
            outer = current.set(held)
            try:
                if not inspect.isawaitable(call := function(*args, **kwargs)):
                    _refuse_pending(function, call)
                result = await call
            finally:
                with contextlib.suppress(ValueError):  # the garbage collector closes a coroutine in another context
                    current.reset(outer)
            if asyncio.isfuture(result) or isinstance(result, concurrent.futures.Future):
                await _until_done(result)
            else:
                _refuse_pending(function, result)
        return cast(T, result)

    return locked


async def _until_done(future: asyncio.Future[Any] | concurrent.futures.Future[Any]) -> None:
    waited = asyncio.wrap_future(future)
    try:
        await asyncio.wait([waited])
    except asyncio.CancelledError:
        future.cancel()
        await asyncio.wait([waited])
        raise


def _is_generator_function(function: object) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _refuse_pending(function: Callable[..., object], result: object) -> None:
    """Raises TypeError if the result stands for work that is still to come. A wrapper hides that until the call."""
    if asyncio.isfuture(result):
        if not result.cancel():  # it is done
            return
    elif inspect.iscoroutine(result) or inspect.isgenerator(result):
        result.close()
    elif not (inspect.isawaitable(result) or inspect.isasyncgen(result)):
        # contextlib.contextmanager, for example, wraps the generator in another object.
        if not (isinstance(result, _LAZY) and _is_generator_function(inspect.unwrap(function))):
            return
    raise _refusal(function)


def _refusal(function: object) -> TypeError:
    return TypeError(
        f"the work of {function!r} would run after the release: take the lock with `with` where the work runs, "
        "or decorate a coroutine function with a lock of AsyncClient"
    )
