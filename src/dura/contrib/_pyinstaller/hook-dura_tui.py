"""What PyInstaller bundles with `dura_tui`."""  # noqa: N999 - PyInstaller prescribes the name

from dura.contrib._pyinstaller import data_of, modules_of

hiddenimports = modules_of("dura_tui") + modules_of("textual.widgets")  # Textual loads its widgets lazily.
datas = data_of("dura_tui")
