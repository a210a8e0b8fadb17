# SPDX-License-Identifier: GPL-2.0-or-later
"""A proof in the form of JUnit, which every CI system shows: one test for each fault."""

from __future__ import annotations

from xml.etree import ElementTree

from mailha.common.errors import printable
from mailha.prove.proof import Proof


def document(report: Proof, name: str, error: str = "") -> str:
    """Return the XML. name: what was proved. error: why it was not, "" if it was."""
    failures: dict[str, list[tuple[str, str]]] = {"configuration": []}
    for fault in report.played:
        failures[fault] = []
    for finding in report.counter_examples:
        condition = f" (if {finding.depends_on})" if finding.depends_on else ""
        text = f"{finding.story}{condition}.\nRemedy: {finding.remedy or 'none is known'}"
        for struck in [finding.fault, *finding.alike]:
            like = "" if struck == finding.fault else f"As after {','.join(finding.fault)}:\n"
            failures.setdefault(",".join(struck) or "configuration", []).append(
                (f"{finding.severity}: {finding.cause}", like + text))
    suite = ElementTree.Element("testsuite", {
        "name": f"mailha prove {name}", "tests": str(len(failures)),
        "errors": str(int(bool(error))), "failures": str(sum(map(bool, failures.values()))),
        "time": f"{report.seconds:.1f}"})
    for test, reasons in failures.items():
        case = ElementTree.SubElement(suite, "testcase", classname=name, name=test)
        if error and test == "configuration":
            ElementTree.SubElement(case, "error", message=error)
        if reasons:
            failure = ElementTree.SubElement(
                case, "failure", message="; ".join(message for message, _ in reasons))
            failure.text = "\n\n".join(text for _, text in reasons)
    # XML has no way to write a control character, which the name of a file may have.
    for element in suite.iter():
        element.attrib = {key: printable(value) for key, value in element.items()}
        if element.text:
            element.text = "\n".join(map(printable, element.text.split("\n")))
    ElementTree.indent(suite)
    return ElementTree.tostring(suite, encoding="unicode", xml_declaration=True) + "\n"
