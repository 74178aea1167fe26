"""What PyInstaller bundles with `dura`."""  # noqa: N999 - PyInstaller prescribes the name

from dura.contrib._pyinstaller import data_of, modules_of

hiddenimports = modules_of("dura")
datas = data_of("dura")
