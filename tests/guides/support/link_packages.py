"""link_packages.py VENV REQUIREMENT… stands in for `pip install`, with the packages of the Python that runs it."""

import sys
import tomllib
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement

CLIENT = Path(__file__).parents[3] / "clients/python"

venv = Path(sys.argv[1]).resolve()
[site] = venv.glob("lib/*/site-packages")
installed = set()


def install(requirement):
    package = distribution(requirement.name)
    assert package.version in requirement.specifier, f"{requirement} is locked at {package.version}"
    if package.name not in installed:
        installed.add(package.name)
        link_files(package)
    for needed in map(Requirement, package.requires or []):
        if not needed.marker or any(needed.marker.evaluate({"extra": extra}) for extra in ["", *requirement.extras]):
            install(needed)


def link_files(package):
    for name in {file.parts[0] for file in package.files} - {"..", "__pycache__"}:
        link(package.locate_file(name))
    # A script names its Python.
    for program in (file for file in package.files if file.parts[0] == ".." and file.parent.name == "bin"):
        (site / program).write_bytes(program.read_binary().replace(sys.prefix.encode(), bytes(venv)))
        (site / program).chmod(0o755)


def link(path):
    # Packages may share a folder.
    if not (site / path.name).exists():
        (site / path.name).symlink_to(path)


for argument in sys.argv[2:]:
    if argument.startswith("git+"):
        link(CLIENT / "src/repl_broker")
        for dependency in tomllib.loads((CLIENT / "pyproject.toml").read_text())["project"]["dependencies"]:
            install(Requirement(dependency))
    else:
        install(Requirement(argument))
