# SPDX-License-Identifier: GPL-2.0-or-later
"""Translate pcs commands into a CIB. Neither pcs nor the agents need to be installed.

"pcs -f" could do this, but it takes a second for each command and needs every agent installed.
"""

from __future__ import annotations

import difflib
import re
from typing import Callable, Collection, Mapping, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.common import errors
from mailha.prove.shell import UNKNOWN, Command
from mailha.prove.values import CONSTRAINT, OPERATION, PROPERTIES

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
_ACTIONS = ("start", "stop", "promote", "demote")
_ORDER_WORDS = {"symmetrical": "symmetrical=true", "nonsymmetrical": "symmetrical=false"}
_COMPARISONS = ("lt", "gt", "lte", "gte", "eq", "ne")
_OPTIONS_WITH_VALUE = ("-f", "-u", "-p", "--name", "--corosync_conf", "--request-timeout",
                       "--group",
                       "--before", "--after")
_FLAGS = """
    --force --wait --debug --yes --all --full --disabled --enable --start --autocorrect --future
    --no-default-ops --agent-validation --no-expire-check --no-strict --safe --brief --monitor
    --no-stop --local --no-keys-sync --no-cluster-uuid --overwrite --skip-offline --promoted
    --clone --master""".split()
"""The other options of the commands that configure resources, in any version of pcs."""

_CLUSTER_VERBS = """
    auth start stop kill enable disable destroy cib cib-push cib-upgrade edit sync corosync reload
    verify report uidgid authkey link pcsd-status standby unstandby quorum rename""".split()
"""The verbs of "pcs cluster" that add no node."""

_OPERATION_OPTIONS = {*OPERATION, "id", "name", "description", "interval-origin", "start-delay",
                      "record-pending", "requires", "OCF_CHECK_LEVEL"}
_CONSTRAINT_OPTIONS = {*CONSTRAINT, "id", "score-attribute", "node-attribute", "ticket", "node",
                       "rsc", "rsc-pattern", "with-rsc", "first", "then", "rsc-instance",
                       "with-rsc-instance", "first-instance", "then-instance"}

_TYPOGRAPHIC_DASHES = tuple("\u2010\u2011\u2012\u2013\u2014\u2015\u2212")


class _UnexpectedWord(Exception):
    """pcs would refuse this word, or it has a meaning that is not simulated."""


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
            self._property(["=".join(command.words[2::2])], is_forced=True)
            return
        options, words = _split_options(command.words[1:])
        if len(words) < 2 or words[0] in _IGNORED_SUBJECTS or words[1] in _IGNORED_VERBS \
                or words[0] == "cluster" and words[1] in _CLUSTER_VERBS:
            if words[:2] == ["quorum", "device"]:
                self.notes.append("there is no quorum device (--corosync FILE reads it)")
            elif words[:2] == ["quorum", "update"]:
                self.notes.append("'pcs quorum update' is omitted (--corosync FILE reads it)")
            return
        options.pop("-f", None)
        self.unknown |= command._replace(words=[*words, *options.values()]).unknown()
        subject, verb, *rest = command._replace(words=words).resolved_words()
        try:
            _require_known_words(words, options)
            if subject == "property":
                self._property(words[1:], is_forced="--force" in options)
            elif subject == "stonith" and verb == "level":
                self._level(rest)
            elif subject in ("resource", "stonith"):
                self._resource(subject, verb, rest, options)
            elif subject == "constraint":
                self._constraint(verb, rest)
            elif subject == "node":
                self._node(verb, rest)
            elif subject == "cluster" and verb == "node":
                self._add_node(rest[0], rest[1:])
            elif subject == "cluster" and verb == "setup":
                self._setup(rest, has_name_option="--name" in options)
            else:
                raise LookupError
        except _UnexpectedWord as error:
            word = errors.printable(str(error).replace(UNKNOWN, "")[:40])
            remedy = "correct it; a value needs the form NAME=VALUE, and spaces in it need quotes"
            if word.startswith(_TYPOGRAPHIC_DASHES):
                remedy = "replace its typographic dash with '--' or '-'"
            raise errors.Failed(f"line {command.line}: unexpected word '{word}' in "
                                f"'pcs {subject} {verb}'", remedy=remedy) from None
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

    def _property(self, words: list[str], *, is_forced: bool) -> None:
        if words[0] == "unset":
            values = dict.fromkeys(words[1:], "")
        elif words[0] == "defaults":
            return
        else:
            values = _parse_assignments(words[1:] if words[0] == "set" else words)
        for name in values:
            # pcs refuses each unknown name, but the names differ between releases.
            is_similar = difflib.get_close_matches(name.lower(), PROPERTIES, cutoff=0.9)
            if is_similar and name not in PROPERTIES and not is_forced:
                raise _UnexpectedWord(name)
        self._set_attributes(_child(self._configuration, "crm_config"), "cluster_property_set",
                             "cib-bootstrap-options", values)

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

    def _add_node(self, verb: str, words: list[str]) -> None:
        """Add a full member, a remote node or a guest node."""
        name, *rest = words
        if verb == "add":
            self.add_nodes([name.partition(",")[0]])
            return
        if verb not in ("add-guest", "add-remote"):
            raise LookupError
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
            elif not parts:
                raise _UnexpectedWord(word)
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
            sections = _split_sections([default, *words[1:]] if default else words[1:])
            unread = sections.keys() - {"", "meta", "op", "utilization"}
            if unread:
                raise _UnexpectedWord(min(unread))
            self._configure(element, sections, is_update=True)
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
        if name in self._ids or "=" in name + agent:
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
        for keyword in ("group", "bundle"):
            if len(sections.get(keyword, [])) > 1:
                raise _UnexpectedWord(sections[keyword][1])
        group = options.get("--group") or next(iter(sections.get("group", [])), "")
        if group:
            self._group(group, [name], options)
        if "bundle" in sections:
            self._parent(primitive).remove(primitive)
            self._find(sections["bundle"][0]).append(primitive)
        for section in ("clone", "promotable", "master"):
            if section in sections:
                self._clone(name, sections.get(section, []), promotable=section != "clone")

    def _configure(self, element: Element, sections: dict[str, list[str]], *,
                   is_update: bool = False) -> None:
        """Set the parameters, operations and attributes of a resource, group or clone.

        is_update: True if an operation replaces the first one with its name and role.
        """
        name = element.get("id")
        inner = element.find(".//primitive") if element.tag == "clone" else element
        for section, tag in (("", "instance_attributes"), ("meta", "meta_attributes"),
                             ("utilization", "utilization")):
            owner = inner if inner is not None and not section else element
            if sections.get(section):
                self._set_attributes(owner, tag, f"{name}-{tag}",
                                     _parse_assignments(sections[section]))
        for operation, values in _split_operations(sections.get("op", [])):
            if not values:
                raise _UnexpectedWord(operation)
            if is_update:
                _remove_first_operation(element, operation, values.get("role"))
            self._add_operation(element, operation, values)

    def _add_operation(self, element: Element, name: str, values: dict[str, str]) -> None:
        values.setdefault("interval", "60s" if name == "monitor" else "0s")
        ElementTree.SubElement(_child(element, "operations"), "op", {
            "id": self._unique_id(f"{element.get('id')}-{name}-interval-{values['interval']}"),
            "name": name, **values})

    def _clone(self, name: str, words: list[str], *, promotable: bool) -> None:
        """Put a resource or group into a clone."""
        element = self._find(name)
        words, clone_id = [word for word in words if word != "meta"], f"{name}-clone"
        if words and "=" not in words[0]:
            clone_id = words.pop(0)
        place = self._parent(element)
        clone = Element("clone", id=self._unique_id(clone_id))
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
                [(operation, values)] = _split_operations(words[2:])
                self._add_operation(self._find(words[1]), operation, values)
                return
            if words[0] in ("remove", "delete"):
                self._remove_operation(words[1], words[2])
                return
            if words[0] != "defaults":
                raise LookupError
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
        names = ",".join(word for word in devices if not word.startswith("id="))
        level_id = self._unique_id(re.sub(r"[^\w.-]", "-", f"fl-{target}-{index}"))
        ElementTree.SubElement(_child(self._configuration, "fencing-topology"), "fencing-level", {
            "id": level_id, **_level_target(target), "index": index, "devices": names})

    def _constraint(self, verb: str, words: list[str]) -> None:
        handlers: dict[str, Callable[[list[str]], None]] = {
            "location": self._location, "colocation": self._colocation, "order": self._order,
            "ticket": self._ticket}
        handlers[verb](words)

    def _location(self, words: list[str]) -> None:
        if words[0] == "add":       # NAME RESOURCE NODE SCORE
            name, resource, node, score, *rest = words[1:]
            score = score.removeprefix("score=")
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
            is_unary = condition[0] in ("defined", "not_defined")
            length = 2 if is_unary else 4
            if len(condition) > length:
                raise _UnexpectedWord(condition[length])
            if is_unary:
                expression.update(operation=condition[0], attribute=condition[1])
            else:
                if condition[1] not in _COMPARISONS:
                    raise ValueError
                expression.update(attribute=condition[0], operation=condition[1],
                                  value=condition[-1])
                if len(condition) > 3:
                    if condition[2] not in ("string", "integer", "number", "version"):
                        raise _UnexpectedWord(condition[2])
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
            rest = part[1:]
            if rest and "=" not in rest[0]:
                attributes["score"] = rest.pop(0)
            attributes.update(_parse_assignments(rest))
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
            options = [_ORDER_WORDS.get(word, word) for word in part[1:]]
            attributes.update(_parse_assignments(options))
        self._add_constraint("rsc_order", f"order-{attributes['first']}-{attributes['then']}",
                             attributes)

    def _ticket(self, words: list[str]) -> None:
        words = words[1:] if words[0] == "add" else words
        ticket, *rest = words
        names, options = _split_names(rest)
        if ticket == "set" or len(names) > 2:
            raise LookupError
        attributes = {"ticket": ticket, **options}
        if len(names) > 1:
            attributes["rsc-role"] = _ROLES[names[0].lower()]
        self._add_constraint("rsc_ticket", f"ticket-{ticket}-{names[-1]}",
                             {**attributes, "rsc": names[-1]})

    def _add_set_constraint(self, tag: str, words: list[str], attributes: dict[str, str]) -> None:
        """Add a constraint over sets: set A B [options] set C [options] [setoptions options]."""
        text = "\n".join(words)
        text, _, options = text.partition("\nsetoptions\n")
        constraint = self._add_constraint(
            tag, f"{tag}-set", {**attributes, **_parse_assignments(options.splitlines())})
        for part in text.split("\nset\n"):
            members, set_options = _split_names(part.removeprefix("set\n").split("\n"))
            _require_names(set_options, _CONSTRAINT_OPTIONS)
            if "role" in set_options:
                set_options["role"] = _ROLES[set_options["role"].lower()]
            resource_set = ElementTree.SubElement(constraint, "resource_set", {
                "id": self._unique_id(f"{constraint.get('id')}-set"), **set_options})
            for member in members:
                ElementTree.SubElement(resource_set, "resource_ref", id=member)

    # The CIB

    def _add_constraint(self, tag: str, name: str, attributes: dict[str, str]) -> Element:
        _require_names(attributes, _CONSTRAINT_OPTIONS)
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
        if word == "--":        # a negative score may follow
            others += rest
            break
        if word in _OPTIONS_WITH_VALUE:
            options[word] = rest.pop(0) if rest else ""
        elif word in ("--clone", "--master") and "create" in others:
            others.append(word[2:])     # in pcs 0.9, the options of the clone follow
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
    """Return words of the form NAME=VALUE as a dictionary. Raises _UnexpectedWord for another."""
    values: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not name or not equals:
            raise _UnexpectedWord(word)
        if values.setdefault(name, value) != value:
            raise _UnexpectedWord(f"{name}=")       # pcs refuses two values
    return values


def _split_names(words: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Return the words without "=", and the others as a dictionary."""
    names = [word for word in words if "=" not in word]
    return names, _parse_assignments([word for word in words if "=" in word])


def _require_names(values: Mapping[str, str], known: Collection[str]) -> None:
    for name in values:
        if name not in known:
            raise _UnexpectedWord(f"{name}=")


def _require_known_words(words: Sequence[str], options: Mapping[str, str]) -> None:
    """Raise _UnexpectedWord for an unknown option, or for one that has lost a dash."""
    for word in words:
        has_lost_dash = word.startswith("-") and f"-{word}" in (*_FLAGS, *_OPTIONS_WITH_VALUE)
        if has_lost_dash or word.startswith(_TYPOGRAPHIC_DASHES):
            raise _UnexpectedWord(word.partition("=")[0])
    if words[0] == "cluster":
        return      # old versions have an option for each setting of Corosync
    for option, value in options.items():
        is_known = option in _FLAGS or option in _OPTIONS_WITH_VALUE and value
        if not is_known:
            raise _UnexpectedWord(option)


def _split_operations(words: Sequence[str]) -> list[tuple[str, dict[str, str]]]:
    """Return the name and the options of each operation. Raises _UnexpectedWord."""
    parts: list[list[str]] = []
    for word in words:
        if "=" not in word:
            parts.append([word])
        elif parts:
            parts[-1].append(word)
        else:
            raise _UnexpectedWord(word)
    operations = []
    for name, *options in parts:
        values = _parse_assignments(options)
        _require_names(values, _OPERATION_OPTIONS)
        if values.get("role", "").lower() in _ROLES:
            values["role"] = _ROLES[values["role"].lower()]
        operations.append((name, values))
    return operations


def _remove_first_operation(resource: Element, name: str, role: str | None) -> None:
    for parent in resource.iterfind("operations"):
        for operation in parent:
            old_role = operation.get("role")
            if operation.get("name") == name and _ROLES.get(str(old_role).lower()) == role:
                parent.remove(operation)
                return


def _level_target(target: str) -> dict[str, str]:
    """Return the attributes of a fencing level that select its nodes."""
    kind, _, value = target.partition("%")
    if kind == "regexp" and value:
        return {"target-pattern": value}
    if kind == "attrib" and value:
        name, wanted = value.split("=", 1)
        return {"target-attribute": name, "target-value": wanted}
    return {"target": target.removeprefix("node%")}


def _resource_attribute(resource: str) -> dict[str, str]:
    """Return the attribute of a location constraint that names a resource or a pattern."""
    kind, percent, name = resource.partition("%")
    return {"rsc-pattern": name} if percent and kind == "regexp" else {"rsc": name or resource}
