"""dura's context managers hide only a frozen exception's refusal of its traceback, and no other error."""

from dataclasses import FrozenInstanceError, dataclass

import pytest

from dura.base.runtime.context_managers import asynccontextmanager, contextmanager


@dataclass(frozen=True)
class DeclinedError(Exception):
    code: int = 51


def test_an_exception_that_contextlib_raises_itself_is_passed_on():
    @contextmanager
    def block():
        try:
            yield
        except OSError:
            yield

    with pytest.raises(RuntimeError, match="didn't stop"), block():
        raise OSError


def test_a_cleanup_that_assigns_to_a_frozen_object_fails():
    @contextmanager
    def block():
        try:
            yield
        finally:
            DeclinedError().code = 0

    with pytest.raises(FrozenInstanceError, match="code"), block():
        raise OSError


async def test_a_block_can_be_left_with_only_the_class_of_a_frozen_exception():
    @contextmanager
    def block():
        yield

    @asynccontextmanager
    async def async_block():
        yield

    ordinary, awaited = block(), async_block()
    ordinary.__enter__()
    await awaited.__aenter__()
    assert not ordinary.__exit__(DeclinedError, None, None)
    assert not await awaited.__aexit__(DeclinedError, None, None)
