"""The installed wheel has a manual that is complete in itself. `run.py` runs these tests with the wheel."""

from importlib.resources import files
from pathlib import Path

from docs.links import dead_links
from docs.support.pages import DOCS
from dura.contrib._pyinstaller import data_of, modules_of

MANUAL = Path(str(files("dura"))) / "docs"


def test_the_pages_keep_the_paths_that_help_texts_name():
    pages = {page.relative_to(DOCS).as_posix() for page in [*DOCS.rglob("*.md"), *DOCS.glob("*.sql")]}
    assert {page for page in pages if not (MANUAL / page).is_file()} == {"architecture.md"}


def test_no_link_is_dead_in_the_manual_the_readme_or_the_changelog():
    for page in ("index.md", "README.md", "CHANGELOG.md", "examples/README.md"):
        assert (MANUAL / page).is_file()
    assert dead_links(MANUAL) == []


def test_pyinstaller_bundles_neither_the_manual_nor_its_examples():
    assert (MANUAL / "examples" / "django_site" / "manage.py").is_file()
    assert [name for name in modules_of("dura") if name.startswith("dura.docs")] == []
    assert [file for file, _ in data_of("dura") if Path(file).is_relative_to(MANUAL)] == []
