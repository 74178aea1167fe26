import pytest


@pytest.fixture
def examples(manual, tmp_path_factory):
    """A copy of the manual's examples, which the test may write to."""
    return manual.save_examples(tmp_path_factory.mktemp("checkout"))
