# SPDX-License-Identifier: GPL-2.0-or-later
"""Translate pcs commands into a CIB. Neither pcs nor the agents need to be installed.

"pcs -f" could do this, but it takes a second for each command and needs every agent installed.
"""

from __future__ import annotations

import re
from typing import Callable, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.common import errors
from mailha.prove.shell import Command

_IGNORED_SUBJECTS = ("status", "config", "host", "auth", "acl", "alert", "client", "dr", "pcsd",
                     "quorum", "booth", "tag", "qdevice")
"""Subcommands that do not change how the cluster reacts to a fault, or that configure Corosync."""

_IGNORED_VERBS = ("cleanup", "refresh", "show", "config", "status", "list", "describe", "standards",
                  "agents", "providers", "debug-start", "debug-stop", "debug-monitor", "failcount",
                  "restart", "relocate", "relations", "history", "sbd", "fence", "confirm")
"""Verbs that do not change the configuration."""

_PROVIDERS = {"drbd": "linbit", "ping": "pacemaker", "controld": "pacemaker", "remote": "pacemaker",
              "ClusterMon": "pacemaker", "attribute": "pacemaker", "Stateful": "pacemaker"}
"""The provider to assume if an agent is specified without one. The default is heartbeat."""

_ROLES = {"master": "Master", "promoted": "Master", "slave": "Slave", "unpromoted": "Slave",
          "started": "Started", "stopped": "Stopped"}
_ADD_REMOTE_COMMANDS = (["node", "add-remote"], ["node", "add-guest"])
_ACTIONS = ("start", "stop", "promote", "demote")
_COMPARISONS = ("lt", "gt", "lte", "gte", "eq", "ne")
_OPTIONS_WITH_VALUE = ("-f", "-u", "-p", "--name", "--corosync_conf", "--request-timeout",
                       "--group",
                       "--before", "--after")


class _UnknownResource(Exception):
    """There is no resource, group or clone of that name."""


class CibBuilder:
    """Applies pcs commands to a CIB.

    notes: what was skipped, as sentences without a full stop.
    unknown: the variables that the script does not set, and that affect the configuration.
    """

    def __init__(self, cib: Element) -> None:
        self._configuration = _child(cib, "configuration")
        self._ids = {element.get("id") for element in cib.iter()}
        self.notes: list[str] = []
        self.unknown: set[str] = set()
        self._unmonitored: set[str] = set()
        for section in ("crm_config", "nodes", "resources", "constraints"):
            _child(self._configuration, section)

    def run(self, command: Command) -> None:
        """Apply one pcs command. Raises errors.Failed, citing the command's line number."""
        if sets_property(command):
            self._property(["=".join(command.words[2::2])])
            return
        options, words = _split_options(command.words[1:])
        if len(words) < 2 or words[0] in _IGNORED_SUBJECTS or words[1] in _IGNORED_VERBS \
                or words[0] == "cluster" and words[1] != "setup" \
                and words[1:3] not in _ADD_REMOTE_COMMANDS:
            if words[:2] == ["quorum", "device"]:
                self.notes.append("there is no quorum device (--corosync FILE reads it)")
            return
        options.pop("-f", None)
        self.unknown |= command._replace(words=[*words, *options.values()]).unknown()
        subject, verb, *rest = command._replace(words=words).resolved_words()
        try:
            if subject == "property":
                self._property(words[1:])
            elif subject == "stonith" and verb == "level":
                self._level(rest)
            elif subject in ("resource", "stonith"):
                self._resource(subject, verb, rest, options)
            elif subject == "constraint":
                self._constraint(verb, rest)
            elif subject == "node":
                self._node(verb, rest)
            elif subject == "cluster" and verb == "node":
                self._remote(rest[0], rest[1:])
            elif subject == "cluster":
                self._setup(rest, has_name_option="--name" in options)
            else:
                raise LookupError
        except _UnknownResource as error:
            raise errors.Failed(f"line {command.line}: the resource {error} does not exist",
                                remedy="if another configuration defines it, "
                                       "specify that file first") from None
        except (LookupError, ValueError):
            raise errors.Failed(
                f"line {command.line}: cannot interpret 'pcs {' '.join(words)[:80]}'",
                remedy="run 'pcs cluster cib new.xml', replace 'pcs' with 'pcs -f new.xml' in a "
                "copy of the script, run the copy, and specify new.xml") from None

    def finish(self) -> None:
        """Add the default monitors, which pcs takes from the agent if a command defines none."""
        promotable = {primitive for clone in self._configuration.iter("clone")
                      for primitive in clone.iter("primitive")
                      if clone.find("meta_attributes/nvpair[@name='promotable'][@value='true']")
                      is not None}
        for primitive in self._configuration.iter("primitive"):
            if primitive.find("operations/op[@name='monitor']") is None \
                    and primitive.get("id") not in self._unmonitored:
                self._add_operation(primitive, "monitor", {"interval": "10s"})
                if primitive in promotable:
                    self._add_operation(primitive, "monitor", {"interval": "11s", "role": "Master"})

    def add_nodes(self, names: Sequence[str]) -> None:
        """Add the nodes that are not in the CIB yet."""
        nodes = _child(self._configuration, "nodes")
        for name in names:
            if nodes.find(f"node[@uname='{name}']") is None:
                ElementTree.SubElement(nodes, "node", id=str(len(nodes) + 1), uname=name)

    # The pcs subcommands. Most methods are named after the subcommand that they apply.

    def _property(self, words: list[str]) -> None:
        if words[0] in ("set", "unset"):
            names = [word for word in words[1:] if "=" not in word] if words[0] == "unset" else []
            words = words[1:]
            for name in names:
                self._set_attributes(_child(self._configuration, "crm_config"),
                                     "cluster_property_set",
                                     "cib-bootstrap-options", {name: ""})
        self._set_attributes(_child(self._configuration, "crm_config"), "cluster_property_set",
                             "cib-bootstrap-options", _parse_assignments(words))

    def _setup(self, words: list[str], *, has_name_option: bool) -> None:
        """Add the nodes of a new cluster.

        The first word is the cluster's name, unless the --name option of older pcs is used.
        """
        names = []
        for word in words if has_name_option else words[1:]:
            if word in ("transport", "totem", "quorum"):
                break
            if "=" not in word:
                names.append(word.partition(",")[0])
        self.add_nodes(names)

    def _remote(self, verb: str, words: list[str]) -> None:
        """Add a remote node or a guest node."""
        name, *rest = words
        if verb == "add-guest":
            self._set_attributes(self._find(rest[0]), "meta_attributes",
                                 f"{rest[0]}-meta_attributes",
                                 {"remote-node": name, **_parse_assignments(rest[1:])})
            return
        address = [f"server={rest.pop(0)}"] if rest and "=" not in rest[0] \
            and rest[0] not in ("op", "meta") else []
        self._create("resource", [name, "ocf:pacemaker:remote", *address, *rest], {})

    def _bundle(self, name: str, words: list[str]) -> None:
        """Add a bundle. Only its containers and meta attributes matter here."""
        parts: dict[str, list[str]] = {}
        for word in words:
            if word in ("container", "network", "port-map", "storage-map", "meta"):
                part = parts.setdefault(word, [])
            else:
                part.append(word)
        kind, *options = parts["container"]
        bundle = ElementTree.SubElement(_child(self._configuration, "resources"), "bundle",
                                        id=self._unique_id(name))
        ElementTree.SubElement(bundle, kind, _parse_assignments(options))
        self._set_attributes(bundle, "meta_attributes", f"{name}-meta_attributes",
                             _parse_assignments(parts.get("meta", [])))

    def _node(self, verb: str, words: list[str]) -> None:
        if verb in ("standby", "unstandby", "maintenance", "unmaintenance"):
            return      # temporary states are not simulated
        kind = {"attribute": "instance_attributes", "utilization": "utilization"}[verb]
        self.add_nodes(words[:1])
        node = next(element for element in self._configuration.iterfind("nodes/node")
                    if element.get("uname") == words[0])
        self._set_attributes(node, kind, f"nodes-{node.get('id')}-{kind}",
                             _parse_assignments(words[1:]))

    def _resource(self, subject: str, verb: str, words: list[str], options: dict[str, str]) -> None:
        if verb == "create":
            self._create(subject, words, options)
        elif verb in ("defaults", "op"):
            self._defaults(verb, words)
        elif verb == "group":
            if words[0] in ("add", "create"):
                words = words[1:]
            elif words[0] in ("remove", "delete"):
                raise LookupError
            self._group(words[0], words[1:], options)
        elif verb == "bundle" and words[0] == "create":
            self._bundle(words[1], words[2:])
        elif verb in ("clone", "promotable", "master"):
            if verb == "master" and len(words) > 1 and "=" not in words[1]:
                words = [words[1], words[0], *words[2:]]        # the clone's name is given first
            self._clone(words[0], words[1:], promotable=verb != "clone")
        elif verb in ("meta", "update", "utilization"):
            element = self._find(words[0])
            default = {"meta": "meta", "update": "", "utilization": "utilization"}[verb]
            self._configure(element,
                            _split_sections([default, *words[1:]] if default else words[1:]))
        elif verb in ("disable", "enable"):
            for name in words:
                self._set_attributes(self._find(name), "meta_attributes", f"{name}-meta_attributes",
                                     {"target-role": "Stopped" if verb == "disable" else ""})
        elif verb in ("delete", "remove"):
            for name in words:
                self._remove(name)
        elif verb not in ("manage", "unmanage"):        # temporary states are not simulated
            raise LookupError

    def _create(self, subject: str, words: list[str], options: dict[str, str]) -> None:
        name, agent, *rest = words
        if name in self._ids:
            raise ValueError
        standard, _, kind = agent.rpartition(":")
        attributes = {"id": name, "class": "stonith", "type": agent}
        if subject == "resource":
            provider = standard.partition(":")[2]
            if standard in ("", "ocf"):
                provider = _PROVIDERS.get(kind, "heartbeat")
            attributes = {"id": name, "class": standard.partition(":")[0] or "ocf", "type": kind}
            if attributes["class"] == "ocf":
                attributes["provider"] = provider
        self._ids.add(name)
        primitive = ElementTree.SubElement(_child(self._configuration, "resources"), "primitive",
                                           attributes)
        sections = _split_sections(rest)
        self._configure(primitive, sections)
        if "--disabled" in options:
            self._set_attributes(primitive, "meta_attributes", f"{name}-meta_attributes",
                                 {"target-role": "Stopped"})
        group = options.get("--group") or next(iter(sections.get("group", [])), "")
        if group:
            self._group(group, [name], options)
        if "bundle" in sections:
            self._parent(primitive).remove(primitive)
            self._find(sections["bundle"][0]).append(primitive)
        for section in ("clone", "promotable", "master"):
            if section in sections or f"--{section}" in options:
                self._clone(name, sections.get(section, []), promotable=section != "clone")

    def _configure(self, element: Element, sections: dict[str, list[str]]) -> None:
        """Set the parameters, operations and attributes of a resource, group or clone."""
        name = element.get("id")
        inner = element.find(".//primitive") if element.tag == "clone" else element
        for section, tag in (("", "instance_attributes"), ("meta", "meta_attributes"),
                             ("utilization", "utilization")):
            owner = inner if inner is not None and not section else element
            if sections.get(section):
                self._set_attributes(owner, tag, f"{name}-{tag}",
                                     _parse_assignments(sections[section]))
        operation, values = "", {}
        for word in [*sections.get("op", []), ""]:
            if "=" in word:
                values.update(_parse_assignments([word]))
                continue
            if operation and operation not in ("add", "remove"):
                self._add_operation(element, operation, values)
            operation, values = word, {}

    def _add_operation(self, element: Element, name: str, values: dict[str, str]) -> None:
        if values.get("role", "").lower() in _ROLES:
            values["role"] = _ROLES[values["role"].lower()]
        values.setdefault("interval", "60s" if name == "monitor" else "0s")
        ElementTree.SubElement(_child(element, "operations"), "op", {
            "id": self._unique_id(f"{element.get('id')}-{name}-interval-{values['interval']}"),
            "name": name, **values})

    def _clone(self, name: str, words: list[str], *, promotable: bool) -> None:
        """Put a resource or group into a clone."""
        element = self._find(name)
        ids = [word for word in words if "=" not in word and word != "meta"]
        place = self._parent(element)
        clone = Element("clone", id=self._unique_id(ids[0] if ids else f"{name}-clone"))
        place.insert(list(place).index(element), clone)
        place.remove(element)
        clone.append(element)
        self._set_attributes(clone, "meta_attributes", f"{clone.get('id')}-meta_attributes",
                             {**({"promotable": "true"} if promotable else {}),
                              **_parse_assignments(words)})

    def _group(self, name: str, members: list[str], options: dict[str, str]) -> None:
        """Put resources into a group, and create the group if necessary."""
        group = self._configuration.find(f"resources//group[@id='{name}']")
        if group is None:
            group = ElementTree.SubElement(_child(self._configuration, "resources"), "group",
                                           id=self._unique_id(name))
        for member in members:
            element = self._find(member)
            self._parent(element).remove(element)
            anchor = self._find(options["--before"]) if "--before" in options \
                else self._find(options["--after"]) if "--after" in options else None
            place = len(group) if anchor is None else \
                list(group).index(anchor) + int("--after" in options)
            group.insert(place, element)

    def _defaults(self, verb: str, words: list[str]) -> None:
        section, set_id = "rsc_defaults", "rsc_defaults-meta_attributes"
        if verb == "op":
            if words[0] == "add":           # RESOURCE OPERATION ...
                self._configure(self._find(words[1]), {"op": words[2:]})
                return
            if words[0] in ("remove", "delete"):
                self._remove_operation(words[1], words[2])
                return
            section, set_id, words = "op_defaults", "op_defaults-meta_attributes", words[1:]
        if words and words[0] == "update":
            words = words[1:]
        elif words and "=" not in words[0]:
            raise LookupError
        self._set_attributes(_child(self._configuration, section), "meta_attributes", set_id,
                             _parse_assignments(words))

    def _remove_operation(self, name: str, operation: str) -> None:
        """Remove the operations with that name or id."""
        for parent in self._find(name).iter("operations"):
            for element in list(parent):
                if operation in (element.get("name"), element.get("id")):
                    parent.remove(element)
        self._unmonitored.add(name)

    def _level(self, words: list[str]) -> None:
        if words[0] != "add":
            raise LookupError
        index, target, *devices = words[1:]
        names = ",".join(word for word in devices if "=" not in word)
        ElementTree.SubElement(_child(self._configuration, "fencing-topology"), "fencing-level", {
            "id": self._unique_id(f"fl-{target}-{index}"), "target": target, "index": index,
            "devices": names})

    def _constraint(self, verb: str, words: list[str]) -> None:
        handlers: dict[str, Callable[[list[str]], None]] = {
            "location": self._location, "colocation": self._colocation, "order": self._order,
            "ticket": self._ticket}
        handlers[verb](words)

    def _location(self, words: list[str]) -> None:
        if words[0] == "add":       # NAME RESOURCE NODE SCORE
            name, resource, node, score, *rest = words[1:]
            self._add_constraint("rsc_location", name, {
                **_resource_attribute(resource), "node": node, "score": score,
                **_parse_assignments(rest)})
            return
        resource, verb, *rest = words
        if verb == "rule":
            self._rule(resource, rest)
            return
        sign = {"prefers": "", "avoids": "-"}[verb]
        for word in rest:
            node, _, score = word.partition("=")
            score = (score or "INFINITY").lstrip("+")
            self._add_constraint("rsc_location", f"location-{resource}-{node}-{score}", {
                **_resource_attribute(resource), "node": node,
                "score": score[1:] if sign and score.startswith("-") else sign + score})

    def _rule(self, resource: str, words: list[str]) -> None:
        """Add a rule. Its conditions must be joined either all by "and" or all by "or"."""
        words = " ".join(words).split()
        options = _parse_assignments([word for word in words if re.match(
            r"(id|constraint-id|role|score|score-attribute|resource-discovery)=", word)])
        words = [word for word in words if word.partition("=")[0] not in options]
        operators = {word for word in words if word in ("and", "or")}
        if len(operators) > 1 or {"date", "date-spec", "duration", "(", ")"} & set(words):
            raise ValueError
        constraint_id = options.pop("constraint-id", f"location-{resource}")
        location = self._add_constraint("rsc_location", constraint_id, {
            **_resource_attribute(resource),
            **{name: options.pop(name) for name in ("resource-discovery",) if name in options}})
        if "score-attribute" not in options:
            options.setdefault("score", "INFINITY")
        rule = ElementTree.SubElement(location, "rule", {
            "id": self._unique_id(f"{location.get('id')}-rule"), **options,
            "boolean-op": next(iter(operators), "and")})
        for part in re.split(" (?:and|or) ", " ".join(words)):
            condition = part.split()
            expression = {"id": self._unique_id(f"{rule.get('id')}-expr")}
            if condition[0] in ("defined", "not_defined"):
                expression.update(operation=condition[0], attribute=condition[1])
            else:
                if condition[1] not in _COMPARISONS:
                    raise ValueError
                expression.update(attribute=condition[0], operation=condition[1],
                                  value=condition[-1])
                if len(condition) > 3:
                    expression["type"] = condition[2]
            ElementTree.SubElement(rule, "expression", expression)

    def _colocation(self, words: list[str]) -> None:
        if words[0] == "set":
            self._add_set_constraint("rsc_colocation", words, {"score": "INFINITY"})
            return
        if words[0] != "add":
            raise ValueError
        words = words[1:]
        if "with" not in words:         # optional in old versions of pcs
            words.insert(1 + (words[0].lower() in _ROLES), "with")
        split = words.index("with")
        attributes = {"score": "INFINITY"}
        for side, part in (("", words[:split]), ("with-", words[split + 1:])):
            if part[0].lower() in _ROLES:
                attributes[f"{side}rsc-role"] = _ROLES[part[0].lower()]
                part = part[1:]
            attributes[f"{side}rsc"] = part[0]
            for word in part[1:]:
                attributes.update(_parse_assignments([word]) if "=" in word else {"score": word})
        for role in ("rsc-role", "with-rsc-role"):
            if role in attributes:
                attributes[role] = _ROLES[attributes[role].lower()]
        self._add_constraint("rsc_colocation",
                             f"colocation-{attributes['rsc']}-{attributes['with-rsc']}",
                             attributes)

    def _order(self, words: list[str]) -> None:
        if words[0] == "set":
            self._add_set_constraint("rsc_order", words, {})
            return
        words = words[1:] if words[0] == "add" else words
        split = words.index("then")
        attributes = {"first-action": "start", "then-action": "start"}
        for side, part in (("first", words[:split]), ("then", words[split + 1:])):
            if part[0] in _ACTIONS and len(part) > 1 and "=" not in part[1]:
                attributes[f"{side}-action"] = part[0]
                part = part[1:]
            attributes[side] = part[0]
            attributes.update(_parse_assignments(part[1:]))
        self._add_constraint("rsc_order", f"order-{attributes['first']}-{attributes['then']}",
                             attributes)

    def _ticket(self, words: list[str]) -> None:
        words = words[1:] if words[0] == "add" else words
        ticket, *rest = words
        attributes = {"ticket": ticket, **_parse_assignments(rest)}
        names = [word for word in rest if "=" not in word]
        if len(names) > 1:
            attributes["rsc-role"] = _ROLES[names[0].lower()]
        self._add_constraint("rsc_ticket", f"ticket-{ticket}-{names[-1]}",
                             {**attributes, "rsc": names[-1]})

    def _add_set_constraint(self, tag: str, words: list[str], attributes: dict[str, str]) -> None:
        """Add a constraint over sets: set A B [options] set C [options] [setoptions options]."""
        text = "\n".join(words)
        text, _, options = text.partition("\nsetoptions\n")
        constraint = self._add_constraint(tag, f"{tag}-set",
                                          {**attributes, **_parse_assignments(options.split("\n"))})
        for part in text.split("\nset\n"):
            members = part.removeprefix("set\n").split("\n")
            set_options = _parse_assignments(members)
            if "role" in set_options:
                set_options["role"] = _ROLES[set_options["role"].lower()]
            resource_set = ElementTree.SubElement(constraint, "resource_set", {
                "id": self._unique_id(f"{constraint.get('id')}-set"), **set_options})
            for member in members:
                if "=" not in member:
                    ElementTree.SubElement(resource_set, "resource_ref", id=member)

    # The CIB

    def _add_constraint(self, tag: str, name: str, attributes: dict[str, str]) -> Element:
        name = attributes.pop("id", "") or name
        return ElementTree.SubElement(_child(self._configuration, "constraints"), tag, {
            "id": self._unique_id(re.sub(r"[^\w.-]", "-", name)), **attributes})

    def _unique_id(self, preferred: str) -> str:
        """Return an unused id."""
        name, number = preferred, 1
        while name in self._ids:
            name, number = f"{preferred}-{number}", number + 1
        self._ids.add(name)
        return name

    def _find(self, name: str) -> Element:
        """Return a resource, group or clone. Raises _UnknownResource."""
        for element in _child(self._configuration, "resources").iter():
            if element.get("id") == name and element.tag in (
                    "primitive", "group", "clone", "bundle"):
                return element
        raise _UnknownResource(name)

    def _parent(self, element: Element) -> Element:
        return next(parent for parent in self._configuration.iter() if element in list(parent))

    def _remove(self, name: str) -> None:
        """Remove a resource, its constraints, and any group or clone that becomes empty."""
        element = self._find(name)
        parent = self._parent(element)
        parent.remove(element)
        self._ids -= {descendant.get("id") for descendant in element.iter()}
        constraints = _child(self._configuration, "constraints")
        for constraint in list(constraints):
            if name in constraint.attrib.values():
                constraints.remove(constraint)
        if parent.tag in ("group", "clone") and parent.find("primitive") is None \
                and parent.find("group") is None:
            self._remove(str(parent.get("id")))

    def _set_attributes(self, owner: Element, tag: str, name: str, values: dict[str, str]) -> None:
        """Set values in an attribute set. An empty value removes the attribute, as in pcs."""
        attributes = owner.find(tag)
        if attributes is None:
            attributes = ElementTree.SubElement(owner, tag, id=self._unique_id(name))
        for key, value in values.items():
            for pair in [nvpair for nvpair in attributes if nvpair.get("name") == key]:
                attributes.remove(pair)
            if value:
                ElementTree.SubElement(attributes, "nvpair", name=key, value=value,
                                       id=self._unique_id(f"{attributes.get('id')}-{key}"))


def sets_property(command: Command) -> bool:
    """Return True for "crm_attribute --name NAME --update VALUE", which CibBuilder applies too.

    A script needs it for the watchdog timeout, which pcs sets only where sbd is enabled.
    """
    program, *arguments = command.words
    has_value = len(arguments) == 4
    return program == "crm_attribute" and has_value and arguments[::2] == ["--name", "--update"]


def _child(element: Element, tag: str) -> Element:
    """Return the first child with that tag, and create it if necessary."""
    child = element.find(tag)
    return ElementTree.SubElement(element, tag) if child is None else child


def _split_options(words: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """Return the options of a pcs command, and its remaining words."""
    options, others = {}, []
    rest = list(words)
    while rest:
        word = rest.pop(0)
        if word in _OPTIONS_WITH_VALUE:
            options[word] = rest.pop(0) if rest else ""
        elif word.startswith("--"):
            name, _, value = word.partition("=")
            options[name] = value
        else:
            others.append(word)
    return options, others


def _split_sections(words: Sequence[str]) -> dict[str, list[str]]:
    """Split the words of "create" by keyword. The key "" holds those before the first keyword."""
    sections: dict[str, list[str]] = {"": []}
    current = sections[""]
    for word in words:
        if word in ("op", "meta", "clone", "promotable", "master", "group", "utilization",
                    "bundle"):
            current = sections.setdefault(word, [])
        else:
            current.append(word)
    return sections


def _parse_assignments(words: Sequence[str]) -> dict[str, str]:
    """Return the words of the form NAME=VALUE as a dictionary. Other words are skipped."""
    return {name: value for word in words if "=" in word
            for name, _, value in [word.partition("=")]}


def _resource_attribute(resource: str) -> dict[str, str]:
    """Return the attribute of a location constraint that names a resource or a pattern."""
    kind, percent, name = resource.partition("%")
    return {"rsc-pattern": name} if percent and kind == "regexp" else {"rsc": name or resource}
