// SPDX-License-Identifier: GPL-2.0-or-later
// The building blocks of the page. Strings become text nodes: nothing is ever parsed as HTML.

const STATE_NAMES = {
    ok: "OK", warning: "Warning", critical: "Critical", unknown: "Unknown", note: "Note",
    neutral: "Not seen",
};

/** Return an element. children: elements and strings; empty values are left out. */
export function element(tag, className, ...children) {
    const node = document.createElement(tag);
    node.className = className;
    node.append(...children.filter(Boolean));
    return node;
}

export function svgElement(tag, attributes, ...children) {
    const node = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes))
        node.setAttribute(name, value);
    node.append(...children);
    return node;
}

/** Replace the content of an element, unless it is the same: a selection survives a refresh. */
export function show(id, ...children) {
    const target = document.getElementById(id);
    const next = target.cloneNode(false);
    next.append(...children.filter(Boolean));
    if (!next.isEqualNode(target))
        target.replaceChildren(...next.childNodes);
}

/** Return a state as a class name. A state of a later release is shown as unknown. */
export function stateClass(state) {
    return Object.keys(STATE_NAMES).includes(state) ? state : "unknown";
}

/** Return the state that a part of the report shows: it is "ok" only if that was seen. */
export function partState(part) {
    return part.is_neutral ? "neutral" : part.state;
}

export function stateName(state) {
    return STATE_NAMES[stateClass(state)];
}

export function icon(name) {
    return svgElement("svg", { class: "icon", "aria-hidden": "true" },
                      svgElement("use", { href: `#icon-${name}` }));
}

export function stateIcon(state) {
    return svgElement(
        "svg", { class: `state ${stateClass(state)}`, role: "img", "aria-label": stateName(state) },
        svgElement("use", { href: `#icon-${stateClass(state)}` }));
}

/** Return a remedy with a button that copies it. node: where to apply it, if that matters. */
export function remedy(text, node) {
    const code = element("code", "", text);
    const button = element("button", "", "Copy");
    button.addEventListener("click", async () => {
        // Without HTTPS a page has no clipboard; the selection is then ready for Ctrl+C.
        window.getSelection().selectAllChildren(code);
        await navigator.clipboard?.writeText(text);
        button.textContent = navigator.clipboard ? "Copied" : "Press Ctrl+C";
    });
    return element("div", "remedy", node && element("span", "where", `on ${node}`), code, button);
}

export function ago(seconds) {
    const [size, unit] = [[86400, "days"], [3600, "hours"], [60, "minutes"]]
        .find(([size]) => seconds >= 2 * size) || [1, "s"];
    return `${Math.max(0, Math.floor(seconds / size))} ${unit} ago`;
}
