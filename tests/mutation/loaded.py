# SPDX-License-Identifier: GPL-2.0-or-later
"""Put a changed module into a process that has imported the original."""

import collections
import gc
import sys
import types


class LoadedCode:
    """The functions and modules of the checkout that this process has loaded."""

    def __init__(self, checkout):
        self._functions = collections.defaultdict(list)
        for function in gc.get_objects():
            if type(function) is types.FunctionType:
                code = function.__code__
                self._functions[code.co_filename, code.co_firstlineno].append(function)
        # In sys.modules, each module comes after those that it imports.
        self._modules = []
        for name, module in list(sys.modules.items()):
            if str(getattr(module, "__file__", "")).startswith(str(checkout)):
                with open(module.__file__) as file:
                    code = compile(file.read(), module.__file__, "exec", dont_inherit=True)
                self._modules.append((name, module, code))

    def replace_function(self, changed, line):
        """Replace the function that begins at a line. Return False if that is impossible.

        changed: the code of the whole module.
        """
        codes = {(code.co_name, code.co_firstlineno): code for code in _codes_in(changed)}
        functions = self._functions[changed.co_filename, line]
        for function in functions:
            old = function.__code__
            new = codes.get((old.co_name, line))
            if new is None or new.co_freevars != old.co_freevars:
                return False
            function.__code__ = new
        return bool(functions)

    def reload(self, changed):
        """Run the changed module again, and each module that imports it, directly or not."""
        reloaded = []
        for name, module, code in self._modules:
            if code.co_filename == changed.co_filename:
                exec(changed, vars(module))
                reloaded.append(name)
            elif any(_imports(code, other) for other in reloaded):
                exec(code, vars(module))
                reloaded.append(name)
        if not reloaded:
            # A test may still import the module, and must then get the changed one.
            path = changed.co_filename.rpartition("/lib/")[2]
            name = path.removesuffix(".py").replace("/", ".")
            sys.modules[name] = types.ModuleType(name)
            exec(changed, vars(sys.modules[name]))


def _imports(code, name):
    package, _, last = name.rpartition(".")
    return name in code.co_names or package in code.co_names and last in code.co_names


def _codes_in(code):
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield constant
            yield from _codes_in(constant)
