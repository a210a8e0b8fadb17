# SPDX-License-Identifier: GPL-2.0-or-later
"""Write a proof as JUnit XML for CI systems, with one test for each fault."""

from __future__ import annotations

from xml.etree import ElementTree

from mailha.common.errors import Failed, printable
from mailha.prove.proof import Proof


def require_writable(path: str) -> None:
    """Raise Failed if the file cannot be written. Call it before the long simulation."""
    write(path, "", mode="a")


def write(path: str, text: str, mode: str = "w") -> None:
    """Write a file. Raises Failed."""
    try:
        with open(path, mode, encoding="utf-8") as file:
            file.write(text)
    except OSError as error:
        raise Failed(f"cannot write {path}: {error.strerror}") from None


def document(report: Proof, name: str, error: str = "") -> str:
    """Return the report as JUnit XML.

    name: the name of the configuration.
    error: why there is no result, or "".
    """
    failures_by_test: dict[str, list[tuple[str, str]]] = {"configuration": []}
    for fault in report.simulated:
        failures_by_test[fault] = []
    for finding in report.counter_examples:
        condition = f" (if {finding.depends_on})" if finding.depends_on else ""
        text = f"{finding.story}{condition}.\nRemedy: {finding.remedy or 'none is known'}"
        for faults in [finding.fault, *finding.alike]:
            prefix = "" if faults == finding.fault else f"Same as {','.join(finding.fault)}:\n"
            failures_by_test.setdefault(",".join(faults) or "configuration", []).append(
                (f"{finding.severity}: {finding.cause}", prefix + text))
    suite = ElementTree.Element("testsuite", {
        "name": f"mailha prove {name}", "tests": str(len(failures_by_test)),
        "errors": str(int(bool(error))), "failures": str(sum(map(bool, failures_by_test.values()))),
        "time": f"{report.seconds:.1f}"})
    for test, reasons in failures_by_test.items():
        case = ElementTree.SubElement(suite, "testcase", classname=name, name=test)
        if error and test == "configuration":
            ElementTree.SubElement(case, "error", message=error)
        if reasons:
            failure = ElementTree.SubElement(
                case, "failure", message="; ".join(message for message, _ in reasons))
            failure.text = "\n\n".join(text for _, text in reasons)
    # XML cannot represent control characters, but a file name may contain them, so replace them.
    for element in suite.iter():
        element.attrib = {key: printable(value) for key, value in element.items()}
        if element.text:
            element.text = "\n".join(map(printable, element.text.split("\n")))
    ElementTree.indent(suite)
    return ElementTree.tostring(suite, encoding="unicode", xml_declaration=True) + "\n"
