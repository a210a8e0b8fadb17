# SPDX-License-Identifier: GPL-2.0-or-later
"""The library keeps its layers, and builds no shell text from values."""

import ast
import re
from pathlib import Path

import split

import mailha

LIBRARY = Path(mailha.__file__).parent
SOURCES = {path.relative_to(LIBRARY): path.read_text() for path in LIBRARY.rglob("*.py")}
PARTS = [part for package in split.PACKAGES for part in package.parts]
SITE_FOLDERS = re.findall(r"^    (\w+)  ", SOURCES[Path("site/__init__.py")], re.MULTILINE)


def part_of(path):
    return path.parts[0].removesuffix(".py")


def imports_of(path):
    """Return the files that the import statements of a module load, with their __init__.py."""
    names = [".".join(["mailha", *path.parts[:-1]])]
    for node in ast.walk(ast.parse(SOURCES[path])):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{path}: use an absolute import"
            names += [node.module, *(f"{node.module}.{alias.name}" for alias in node.names)]
    files = set()
    for name in names:
        if name.startswith("mailha."):
            module = Path(*name.split(".")[1:])
            files |= {module.with_suffix(".py"), module / "__init__.py"}
    return files & SOURCES.keys()


def test_every_module_is_in_a_listed_part():
    assert set(map(part_of, SOURCES)) == {*PARTS, "__init__"}


def test_no_import_leads_to_a_later_part_or_to_a_package_that_may_be_absent():
    packages = {path: split.package_of_module(str(path)) for path in SOURCES}
    wrong = []
    for path, package in packages.items():
        for imported in imports_of(path):
            if PARTS.index(part_of(imported)) > PARTS.index(part_of(path)):
                wrong.append(f"{path} imports {imported}, which is listed later")
            if packages[imported].name not in (package.name, *package.needs):
                wrong.append(f"{path} imports {imported} of the package {packages[imported].name}")
    assert wrong == [], "see lib/mailha/__init__.py"


def site_folder_of(path):
    """Return "model" for site/model/model.py, and "" for a file that is in no folder of site/."""
    if path.parts[0] != "site" or path.parts[1] == "__init__.py":
        return ""
    return path.parts[1].removesuffix(".py")


def allowed_site_imports(folder):
    """Return the folders of site/ that the docstring of a folder allows it to import."""
    source = SOURCES.get(Path("site", folder, "__init__.py"), "")
    match = re.search(r"May import from mailha\.site: ([^.]+)\.", source)
    if not match or match[1] == "nothing":
        return set()
    return set(match[1].replace(",", " ").split())


def test_every_module_of_site_is_in_a_listed_folder():
    assert set(map(site_folder_of, SOURCES)) == {*SITE_FOLDERS, ""}


def test_imports_among_the_folders_of_site_point_one_way():
    wrong = []
    for position, folder in enumerate(SITE_FOLDERS):
        for later in allowed_site_imports(folder) - set(SITE_FOLDERS[:position]):
            wrong.append(f"site/{folder} allows {later}, which is not listed before it")
    for path in filter(site_folder_of, SOURCES):
        folder = site_folder_of(path)
        allowed = {"", folder, *allowed_site_imports(folder)}
        for imported in imports_of(path):
            if site_folder_of(imported) not in allowed:
                wrong.append(f"{path} imports {imported}, which its __init__.py does not allow")
    assert wrong == [], "see lib/mailha/site/__init__.py"


def test_no_task_is_imported_by_another_task_or_by_the_frame():
    for path, source in SOURCES.items():
        if path.parts[0] == "tasks":
            folders = re.findall(r"from mailha\.tasks\.(\w+)", source)
            others = {name for name in folders if (LIBRARY / "tasks" / name).is_dir()}
            assert others <= {path.parts[1]}, f"{path}: move the shared code to mailha.steps"


def test_no_value_becomes_shell_text():
    """mypy accepts a string in children.run(), and a formatted string as a script."""
    places = []
    for path, source in SOURCES.items():
        if path.parts[0] in ("steps", "tasks") or "mailha.pair" in source:
            places += [f"{path}:{line}" for line in lines_with_shell_text(source)]
    assert places == [], 'pass a list of arguments, or a constant script that uses "$1"'


def lines_with_shell_text(source):
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and call.args:
            name, text = ast.unparse(call.func).split(".")[-1], call.args[0]
            if name in ("run", "attempt", "succeeds", "script", "shell", "run_editor") \
                    and isinstance(text, (ast.Constant, ast.JoinedStr)):
                yield call.lineno


def test_only_the_editor_edits_the_files_of_the_administrator():
    """>> joins two lines if the final newline is missing, and sed -i replaces a symbolic link."""
    pattern = re.compile(r"""\s>>(?! \d)|\btee +-a|\b(sed|perl)\b[^|;]*[ "]-(\w*i\b|-in-place)""")
    # Two logs and a record in /run of mailha's own, and advice that mailha does not run.
    allowed = ('>>"$log"', '>>"$0"', ">>{BOOT_RECORD}", "remedy=")
    edits = []
    for path, source in SOURCES.items():
        edits += [f"{path}: {line}" for line in source.splitlines()
                  if pattern.search(line) and not any(text in line for text in allowed)]
    assert edits == [], "use mailha.node.editing, or `edit` in Node.run_editor()"
