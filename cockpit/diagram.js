// SPDX-License-Identifier: GPL-2.0-or-later
// The diagram: the floating address, the nodes and the disk. Solid lines show the path of the mail.

import { element, icon, partState, stateClass, stateIcon, svgElement } from "./elements.js";

const ROLE_NAMES = { active: "Active", standby: "Standby", offline: "Offline", lost: "Lost" };

/** The middle of the diagram, in percent of its width. */
const MIDDLE = 50;

export function diagram(report) {
    const { nodes, mail, flow, disk, copy } = report;
    const hasMail = node => node.name === mail.node;
    const column = index => 100 * (index + 0.5) / nodes.length;
    const path = (node, part) => hasMail(node) ? stateClass(partState(part)) : "idle";

    const addressWires = wires(nodes.map(
        (node, index) => wire(MIDDLE, column(index), path(node, flow))));
    const flowBadge = badge("Mail flow", flow);
    flowBadge.style.left = `${mail.node ? (MIDDLE + column(nodes.findIndex(hasMail))) / 2 : MIDDLE}%`;
    addressWires.append(flowBadge);

    const disks = copy.is_mirrored
        ? row(nodes.map(node => hasMail(node) ? diskBox(`Disk of ${node.name}`, disk, true)
                                              : diskBox(`Copy on ${node.name}`, copy, false)),
              link("Mirror", copy))
        : row([diskBox("Shared disk", disk, Boolean(mail.node))]);

    return [
        row([box("address", "address", mail.address || "No address", "Floating address")]),
        addressWires,
        row(nodes.map(node => nodeBox(node, hasMail(node) && mail)),
            link("Takeover", report.takeover)),
        wires(nodes.map((node, index) => wire(
            column(index), copy.is_mirrored ? column(index) : MIDDLE, path(node, disk)))),
        disks,
    ];
}

/** Return boxes side by side. between: the link that is drawn if there are two. */
function row(boxes, between) {
    return element("div", "row", ...boxes.map(node => element("div", "cell", node)),
                   boxes.length === 2 && between);
}

function box(className, iconName, title, subtitle, ...content) {
    return element(
        "div", `box ${className}`,
        element("div", "head", icon(iconName),
                element("div", "", element("h3", "", title),
                        subtitle && element("p", "muted", subtitle))),
        ...content);
}

function partLine(part) {
    return element("p", "line", stateIcon(partState(part)), element("span", "", part.text));
}

/** mail: the report's part about the mail if it is on this node. */
function nodeBox(node, mail) {
    const roleClass = node.role === "offline" || node.role === "lost" ? "away" : "";
    return box(`node ${stateClass(node.state)} ${roleClass} ${mail ? "in-use" : ""}`, "node",
               node.name, ROLE_NAMES[node.role] || node.role, partLine(node),
               mail && element("p", `server ${stateClass(mail.state)}`, icon("mail"),
                               element("span", "", mail.server || "Mail"), stateIcon(mail.state)));
}

function diskBox(title, part, isInUse) {
    return box(`disk ${stateClass(partState(part))} ${isInUse ? "in-use" : ""}`, "disk", title, "",
               partLine(part), ...(part.file_systems || []).map(usageBar));
}

function usageBar(space) {
    const used = element("div", "");
    used.style.width = `${space.percent}%`;
    const bar = element("div", "bar", used);
    bar.title = `${space.path}: ${space.percent} %`;
    return bar;
}

function wires(paths) {
    return element("div", "wires", svgElement(
        "svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
        ...paths));
}

function wire(top, bottom, className) {
    return svgElement("path", { class: className, d: `M${top} 0C${top} 85 ${bottom} 15 ${bottom} 100` });
}

function badge(label, part) {
    const state = partState(part);
    const node = element("div", `badge ${stateClass(state)}`, stateIcon(state),
                         element("span", "", label));
    node.title = part.text;
    return node;
}

function link(label, part) {
    return element("div", `link ${stateClass(partState(part))}`, badge(label, part));
}
