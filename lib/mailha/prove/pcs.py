# SPDX-License-Identifier: GPL-2.0-or-later
"""What pcs makes of its commands, as a CIB. Neither pcs nor an agent has to be installed.

With its own option -f pcs takes a second for each command, and wants every agent on the machine.
"""

from __future__ import annotations

import re
from typing import Callable, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.common import errors
from mailha.prove.shell import Command

_ELSEWHERE = ("status", "config", "host", "auth", "acl", "alert", "client", "dr", "pcsd", "quorum",
              "booth", "tag", "qdevice")
"""Subjects that do not change how the cluster reacts to a fault, or that Corosync is to know."""

_ASKS = ("cleanup", "refresh", "show", "config", "status", "list", "describe", "standards",
         "agents", "providers", "debug-start", "debug-stop", "debug-monitor", "failcount",
         "restart", "relocate", "relations", "history", "sbd", "fence", "confirm")
"""Verbs that change no configuration."""

_PROVIDERS = {"drbd": "linbit", "ping": "pacemaker", "controld": "pacemaker", "remote": "pacemaker",
              "ClusterMon": "pacemaker", "attribute": "pacemaker", "Stateful": "pacemaker"}
"""Of agents that are named by their type alone, those that are not heartbeat's."""

_ROLES = {"master": "Master", "promoted": "Master", "slave": "Slave", "unpromoted": "Slave",
          "started": "Started", "stopped": "Stopped"}
_REMOTE = (["node", "add-remote"], ["node", "add-guest"])
_ACTIONS = ("start", "stop", "promote", "demote")
_COMPARISONS = ("lt", "gt", "lte", "gte", "eq", "ne")
_WITH_VALUE = ("-f", "-u", "-p", "--name", "--corosync_conf", "--request-timeout", "--group",
               "--before", "--after")


class _Missing(Exception):
    """There is no resource, group or clone of that name."""


class Drafted:
    """A CIB to which commands of pcs are added.

    notes: what was passed over, as a sentence without its end.
    """

    def __init__(self, cib: Element) -> None:
        self._configuration = _below(cib, "configuration")
        self._ids = {each.get("id") for each in cib.iter()}
        self.notes: list[str] = []
        self._unwatched: set[str] = set()
        for section in ("crm_config", "nodes", "resources", "constraints"):
            _below(self._configuration, section)

    def run(self, command: Command) -> None:
        """Add what one command of pcs says. Raises errors.Failed with its line."""
        options, words = _options(command.words[1:])
        if len(words) < 2 or words[0] in _ELSEWHERE or words[1] in _ASKS \
                or words[0] == "cluster" and words[1] != "setup" and words[1:3] not in _REMOTE:
            if words[:2] == ["quorum", "device"]:
                self.notes.append("no quorum device votes (--corosync FILE reads it)")
            return
        subject, verb, *rest = command._replace(words=words).known()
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
                self._setup(rest, named="--name" in options)
            else:
                raise LookupError
        except _Missing as error:
            raise errors.Failed(f"line {command.line}: there is no {error} here",
                                remedy="if it belongs to another configuration, name that before "
                                "this one") from None
        except (LookupError, ValueError):
            raise errors.Failed(
                f"line {command.line}: 'pcs {' '.join(words)[:80]}' is not understood",
                remedy="write 'pcs cluster cib new.xml', let each pcs command in a copy of the "
                "script begin with 'pcs -f new.xml', run the copy, and name new.xml") from None

    def finish(self) -> None:
        """Add the monitors that pcs takes from the agents where a command names none."""
        promotable = {each for clone in self._configuration.iter("clone")
                      for each in clone.iter("primitive")
                      if clone.find("meta_attributes/nvpair[@name='promotable'][@value='true']")
                      is not None}
        for primitive in self._configuration.iter("primitive"):
            if primitive.find("operations/op[@name='monitor']") is None \
                    and primitive.get("id") not in self._unwatched:
                self._operation(primitive, "monitor", {"interval": "10s"})
                if primitive in promotable:
                    self._operation(primitive, "monitor", {"interval": "11s", "role": "Master"})

    def add_nodes(self, names: Sequence[str]) -> None:
        """Add nodes, unless they are there."""
        nodes = _below(self._configuration, "nodes")
        for name in names:
            if nodes.find(f"node[@uname='{name}']") is None:
                ElementTree.SubElement(nodes, "node", id=str(len(nodes) + 1), uname=name)

    # What commands say

    def _property(self, words: list[str]) -> None:
        if words[0] in ("set", "unset"):
            names = [word for word in words[1:] if "=" not in word] if words[0] == "unset" else []
            words = words[1:]
            for name in names:
                self._set(_below(self._configuration, "crm_config"), "cluster_property_set",
                          "cib-bootstrap-options", {name: ""})
        self._set(_below(self._configuration, "crm_config"), "cluster_property_set",
                  "cib-bootstrap-options", _values(words))

    def _setup(self, words: list[str], *, named: bool) -> None:
        """Note the nodes of a new cluster; the first word is its name, but for old releases."""
        names = []
        for word in words if named else words[1:]:
            if word in ("transport", "totem", "quorum"):
                break
            if "=" not in word:
                names.append(word.partition(",")[0])
        self.add_nodes(names)

    def _remote(self, verb: str, words: list[str]) -> None:
        """Add a node without a vote: a machine of its own, or what a resource is."""
        name, *rest = words
        if verb == "add-guest":
            self._set(self._find(rest[0]), "meta_attributes", f"{rest[0]}-meta_attributes",
                      {"remote-node": name, **_values(rest[1:])})
            return
        address = [f"server={rest.pop(0)}"] if rest and "=" not in rest[0] \
            and rest[0] not in ("op", "meta") else []
        self._create("resource", [name, "ocf:pacemaker:remote", *address, *rest], {})

    def _bundle(self, name: str, words: list[str]) -> None:
        """Add a bundle, of which only its containers and its attributes matter here."""
        parts: dict[str, list[str]] = {}
        for word in words:
            if word in ("container", "network", "port-map", "storage-map", "meta"):
                part = parts.setdefault(word, [])
            else:
                part.append(word)
        kind, *options = parts["container"]
        bundle = ElementTree.SubElement(_below(self._configuration, "resources"), "bundle",
                                        id=self._id(name))
        ElementTree.SubElement(bundle, kind, _values(options))
        self._set(bundle, "meta_attributes", f"{name}-meta_attributes",
                  _values(parts.get("meta", [])))

    def _node(self, verb: str, words: list[str]) -> None:
        if verb in ("standby", "unstandby", "maintenance", "unmaintenance"):
            return      # nothing of that is proved
        kind = {"attribute": "instance_attributes", "utilization": "utilization"}[verb]
        self.add_nodes(words[:1])
        node = next(each for each in self._configuration.iterfind("nodes/node")
                    if each.get("uname") == words[0])
        self._set(node, kind, f"nodes-{node.get('id')}-{kind}", _values(words[1:]))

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
                words = [words[1], words[0], *words[2:]]        # its own name comes first
            self._clone(words[0], words[1:], promotable=verb != "clone")
        elif verb in ("meta", "update", "utilization"):
            element = self._find(words[0])
            default = {"meta": "meta", "update": "", "utilization": "utilization"}[verb]
            self._describe(element, _sections([default, *words[1:]] if default else words[1:]))
        elif verb in ("disable", "enable"):
            for name in words:
                self._set(self._find(name), "meta_attributes", f"{name}-meta_attributes",
                          {"target-role": "Stopped" if verb == "disable" else ""})
        elif verb in ("delete", "remove"):
            for name in words:
                self._remove(name)
        elif verb not in ("manage", "unmanage"):        # nothing of that is proved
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
        primitive = ElementTree.SubElement(_below(self._configuration, "resources"), "primitive",
                                           attributes)
        sections = _sections(rest)
        self._describe(primitive, sections)
        if "--disabled" in options:
            self._set(primitive, "meta_attributes", f"{name}-meta_attributes",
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

    def _describe(self, element: Element, sections: dict[str, list[str]]) -> None:
        """Set the parameters, operations and attributes of a resource, group or clone."""
        name = element.get("id")
        inner = element.find(".//primitive") if element.tag == "clone" else element
        for section, tag in (("", "instance_attributes"), ("meta", "meta_attributes"),
                             ("utilization", "utilization")):
            owner = inner if inner is not None and not section else element
            if sections.get(section):
                self._set(owner, tag, f"{name}-{tag}", _values(sections[section]))
        operation, values = "", {}
        for word in [*sections.get("op", []), ""]:
            if "=" in word:
                values.update(_values([word]))
                continue
            if operation and operation not in ("add", "remove"):
                self._operation(element, operation, values)
            operation, values = word, {}

    def _operation(self, element: Element, name: str, values: dict[str, str]) -> None:
        if values.get("role", "").lower() in _ROLES:
            values["role"] = _ROLES[values["role"].lower()]
        values.setdefault("interval", "60s" if name == "monitor" else "0s")
        ElementTree.SubElement(_below(element, "operations"), "op", {
            "id": self._id(f"{element.get('id')}-{name}-interval-{values['interval']}"),
            "name": name, **values})

    def _clone(self, name: str, words: list[str], *, promotable: bool) -> None:
        """Put a resource or group into a clone."""
        element = self._find(name)
        own = [word for word in words if "=" not in word and word != "meta"]
        place = self._parent(element)
        clone = Element("clone", id=self._id(own[0] if own else f"{name}-clone"))
        place.insert(list(place).index(element), clone)
        place.remove(element)
        clone.append(element)
        self._set(clone, "meta_attributes", f"{clone.get('id')}-meta_attributes",
                  {**({"promotable": "true"} if promotable else {}), **_values(words)})

    def _group(self, name: str, members: list[str], options: dict[str, str]) -> None:
        """Put resources into a group, which is made if there is none."""
        group = self._configuration.find(f"resources//group[@id='{name}']")
        if group is None:
            group = ElementTree.SubElement(_below(self._configuration, "resources"), "group",
                                           id=self._id(name))
        for member in members:
            element = self._find(member)
            self._parent(element).remove(element)
            beside = self._find(options["--before"]) if "--before" in options \
                else self._find(options["--after"]) if "--after" in options else None
            place = len(group) if beside is None else \
                list(group).index(beside) + int("--after" in options)
            group.insert(place, element)

    def _defaults(self, verb: str, words: list[str]) -> None:
        section, own = "rsc_defaults", "rsc_defaults-meta_attributes"
        if verb == "op":
            if words[0] == "add":           # RESOURCE OPERATION ...
                self._describe(self._find(words[1]), {"op": words[2:]})
                return
            if words[0] in ("remove", "delete"):
                self._unwatch(words[1], words[2])
                return
            section, own, words = "op_defaults", "op_defaults-meta_attributes", words[1:]
        if words and words[0] == "update":
            words = words[1:]
        elif words and "=" not in words[0]:
            raise LookupError
        self._set(_below(self._configuration, section), "meta_attributes", own, _values(words))

    def _unwatch(self, name: str, operation: str) -> None:
        """Take out the operations of that name, or the one with that id."""
        for parent in self._find(name).iter("operations"):
            for each in list(parent):
                if operation in (each.get("name"), each.get("id")):
                    parent.remove(each)
        self._unwatched.add(name)

    def _level(self, words: list[str]) -> None:
        if words[0] != "add":
            raise LookupError
        index, target, *devices = words[1:]
        names = ",".join(word for word in devices if "=" not in word)
        ElementTree.SubElement(_below(self._configuration, "fencing-topology"), "fencing-level", {
            "id": self._id(f"fl-{target}-{index}"), "target": target, "index": index,
            "devices": names})

    def _constraint(self, verb: str, words: list[str]) -> None:
        make: dict[str, Callable[[list[str]], None]] = {
            "location": self._location, "colocation": self._colocation, "order": self._order,
            "ticket": self._ticket}
        make[verb](words)

    def _location(self, words: list[str]) -> None:
        if words[0] == "add":       # NAME RESOURCE NODE SCORE
            name, resource, node, given, *rest = words[1:]
            self._add("rsc_location", name, {**_named(resource), "node": node, "score": given,
                                             **_values(rest)})
            return
        resource, verb, *rest = words
        if verb == "rule":
            self._rule(resource, rest)
            return
        sign = {"prefers": "", "avoids": "-"}[verb]
        for word in rest:
            node, _, given = word.partition("=")
            given = (given or "INFINITY").lstrip("+")
            self._add("rsc_location", f"location-{resource}-{node}-{given}", {
                **_named(resource), "node": node,
                "score": given[1:] if sign and given.startswith("-") else sign + given})

    def _rule(self, resource: str, words: list[str]) -> None:
        """Add a rule, whose expression is a list of conditions with the same word between them."""
        words = " ".join(words).split()
        given = _values([word for word in words if re.match(
            r"(id|constraint-id|role|score|score-attribute|resource-discovery)=", word)])
        words = [word for word in words if word.partition("=")[0] not in given]
        joined = {word for word in words if word in ("and", "or")}
        if len(joined) > 1 or {"date", "date-spec", "duration", "(", ")"} & set(words):
            raise ValueError
        location = self._add("rsc_location", given.pop("constraint-id", f"location-{resource}"), {
            **_named(resource), **{name: given.pop(name) for name in ("resource-discovery",)
                                   if name in given}})
        if "score-attribute" not in given:
            given.setdefault("score", "INFINITY")
        rule = ElementTree.SubElement(location, "rule", {
            "id": self._id(f"{location.get('id')}-rule"), **given,
            "boolean-op": next(iter(joined), "and")})
        for part in re.split(" (?:and|or) ", " ".join(words)):
            match = part.split()
            expression = {"id": self._id(f"{rule.get('id')}-expr")}
            if match[0] in ("defined", "not_defined"):
                expression.update(operation=match[0], attribute=match[1])
            else:
                if match[1] not in _COMPARISONS:
                    raise ValueError
                expression.update(attribute=match[0], operation=match[1], value=match[-1])
                if len(match) > 3:
                    expression["type"] = match[2]
            ElementTree.SubElement(rule, "expression", expression)

    def _colocation(self, words: list[str]) -> None:
        if words[0] == "set":
            self._sets("rsc_colocation", words, {"score": "INFINITY"})
            return
        if words[0] != "add":
            raise ValueError
        words = words[1:]
        if "with" not in words:         # old releases could do without it
            words.insert(1 + (words[0].lower() in _ROLES), "with")
        split = words.index("with")
        attributes = {"score": "INFINITY"}
        for side, part in (("", words[:split]), ("with-", words[split + 1:])):
            if part[0].lower() in _ROLES:
                attributes[f"{side}rsc-role"] = _ROLES[part[0].lower()]
                part = part[1:]
            attributes[f"{side}rsc"] = part[0]
            for word in part[1:]:
                attributes.update(_values([word]) if "=" in word else {"score": word})
        for role in ("rsc-role", "with-rsc-role"):
            if role in attributes:
                attributes[role] = _ROLES[attributes[role].lower()]
        self._add("rsc_colocation", f"colocation-{attributes['rsc']}-{attributes['with-rsc']}",
                  attributes)

    def _order(self, words: list[str]) -> None:
        if words[0] == "set":
            self._sets("rsc_order", words, {})
            return
        words = words[1:] if words[0] == "add" else words
        split = words.index("then")
        attributes = {"first-action": "start", "then-action": "start"}
        for side, part in (("first", words[:split]), ("then", words[split + 1:])):
            if part[0] in _ACTIONS and len(part) > 1 and "=" not in part[1]:
                attributes[f"{side}-action"] = part[0]
                part = part[1:]
            attributes[side] = part[0]
            attributes.update(_values(part[1:]))
        self._add("rsc_order", f"order-{attributes['first']}-{attributes['then']}", attributes)

    def _ticket(self, words: list[str]) -> None:
        words = words[1:] if words[0] == "add" else words
        ticket, *rest = words
        attributes = {"ticket": ticket, **_values(rest)}
        names = [word for word in rest if "=" not in word]
        if len(names) > 1:
            attributes["rsc-role"] = _ROLES[names[0].lower()]
        self._add("rsc_ticket", f"ticket-{ticket}-{names[-1]}", {**attributes, "rsc": names[-1]})

    def _sets(self, tag: str, words: list[str], attributes: dict[str, str]) -> None:
        """Add a constraint over sets: set A B [options] set C [options] [setoptions options]."""
        text = "\n".join(words)
        text, _, options = text.partition("\nsetoptions\n")
        constraint = self._add(tag, f"{tag}-set", {**attributes, **_values(options.split("\n"))})
        for part in text.split("\nset\n"):
            members = part.removeprefix("set\n").split("\n")
            known = _values(members)
            if "role" in known:
                known["role"] = _ROLES[known["role"].lower()]
            resource_set = ElementTree.SubElement(constraint, "resource_set", {
                "id": self._id(f"{constraint.get('id')}-set"), **known})
            for member in members:
                if "=" not in member:
                    ElementTree.SubElement(resource_set, "resource_ref", id=member)

    # The CIB

    def _add(self, tag: str, name: str, attributes: dict[str, str]) -> Element:
        name = attributes.pop("id", "") or name
        return ElementTree.SubElement(_below(self._configuration, "constraints"), tag, {
            "id": self._id(re.sub(r"[^\w.-]", "-", name)), **attributes})

    def _id(self, wanted: str) -> str:
        """Return an id that nothing has yet."""
        name, number = wanted, 1
        while name in self._ids:
            name, number = f"{wanted}-{number}", number + 1
        self._ids.add(name)
        return name

    def _find(self, name: str) -> Element:
        """Return a resource, group or clone. Raises _Missing."""
        for element in _below(self._configuration, "resources").iter():
            if element.get("id") == name and element.tag in (
                    "primitive", "group", "clone", "bundle"):
                return element
        raise _Missing(name)

    def _parent(self, element: Element) -> Element:
        return next(each for each in self._configuration.iter() if element in list(each))

    def _remove(self, name: str) -> None:
        """Take a resource out, with the constraints on it and with what is then empty."""
        element = self._find(name)
        parent = self._parent(element)
        parent.remove(element)
        self._ids -= {each.get("id") for each in element.iter()}
        constraints = _below(self._configuration, "constraints")
        for constraint in list(constraints):
            if name in constraint.attrib.values():
                constraints.remove(constraint)
        if parent.tag in ("group", "clone") and parent.find("primitive") is None \
                and parent.find("group") is None:
            self._remove(str(parent.get("id")))

    def _set(self, owner: Element, tag: str, name: str, values: dict[str, str]) -> None:
        """Set values in a set of attributes; an empty one is taken out, as pcs does."""
        attributes = owner.find(tag)
        if attributes is None:
            attributes = ElementTree.SubElement(owner, tag, id=self._id(name))
        for key, value in values.items():
            for pair in [each for each in attributes if each.get("name") == key]:
                attributes.remove(pair)
            if value:
                ElementTree.SubElement(attributes, "nvpair", name=key, value=value,
                                       id=self._id(f"{attributes.get('id')}-{key}"))


def _below(element: Element, tag: str) -> Element:
    """Return the first child of that name, made if there is none."""
    found = element.find(tag)
    return ElementTree.SubElement(element, tag) if found is None else found


def _options(words: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """Return the options of a command of pcs, and its other words."""
    options, others = {}, []
    rest = list(words)
    while rest:
        word = rest.pop(0)
        if word in _WITH_VALUE:
            options[word] = rest.pop(0) if rest else ""
        elif word.startswith("--"):
            name, _, value = word.partition("=")
            options[name] = value
        else:
            others.append(word)
    return options, others


def _sections(words: Sequence[str]) -> dict[str, list[str]]:
    """Return the words after each keyword of "create"; "" has those before the first one."""
    found: dict[str, list[str]] = {"": []}
    current = found[""]
    for word in words:
        if word in ("op", "meta", "clone", "promotable", "master", "group", "utilization",
                    "bundle"):
            current = found.setdefault(word, [])
        else:
            current.append(word)
    return found


def _values(words: Sequence[str]) -> dict[str, str]:
    """Return the words of the form NAME=VALUE."""
    return {name: value for word in words if "=" in word
            for name, _, value in [word.partition("=")]}


def _named(resource: str) -> dict[str, str]:
    """Return how a location constraint names a resource, or those that fit an expression."""
    kind, percent, name = resource.partition("%")
    return {"rsc-pattern": name} if percent and kind == "regexp" else {"rsc": name or resource}
