"""dura's errors cross the border between processes, as a `ProcessPoolExecutor` needs."""

import inspect
import pickle

import pytest

from dura import errors

pytestmark = pytest.mark.core

ERRORS = [
    each for _, each in inspect.getmembers(errors, inspect.isclass) if issubclass(each, errors.EngineError)
]


@pytest.mark.parametrize("kind", ERRORS)
def test_an_error_keeps_its_class_message_and_fields(kind):
    parameters = inspect.signature(kind.__init__).parameters.values() if "__init__" in vars(kind) else ()
    named = {each.name: f"its {each.name}" for each in parameters if each.name != "self"}
    error = kind(**named) if named else kind("a message")
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))
