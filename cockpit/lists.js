// SPDX-License-Identifier: GPL-2.0-or-later
// The lists of the page: the parts of the report, the probe, the findings and the incidents.

import { element, partState, remedy, stateClass, stateIcon, stateName } from "./elements.js";

const PART_NAMES = {
    mail: "Mail", flow: "Mail flow", takeover: "Takeover", disk: "Disk", copy: "Second copy",
    fencing: "Fencing", certificate: "Certificate", alerts: "Alerts", last_served: "Last served",
    last_failover: "Last failover", last_drill: "Last drill", last_backup: "Last backup",
};

const TEST_NAMES = {
    smtp: "SMTP", filter: "Filter", policy: "Policy", delivery: "Delivery", table: "Table",
    queue: "Queue", login: "Login", message: "Message",
};

/** Incidents that are shown without a click. */
const LATEST = 4;

/** With the time zone, because the times in the texts are in the zone of the node. */
const DATE = new Intl.DateTimeFormat("en-GB", {
    weekday: "short", day: "numeric", month: "short", hour: "2-digit", minute: "2-digit",
    timeZoneName: "short",
});

function entry(state, name, text) {
    return element("div", stateClass(state), element("dt", "", stateIcon(state), name),
                   element("dd", "", text));
}

export function parts(report) {
    const names = report.spare && report.spare.host ? {...PART_NAMES, spare: "Spare"} : PART_NAMES;
    return element("dl", "", ...Object.entries(names).map(
        ([key, name]) => entry(partState(report[key]), name, report[key].text)));
}

export function probe(flow) {
    if (!flow.tests.length)
        return element("p", "muted", flow.text);
    return element("dl", "", ...flow.tests.map(test => entry(
        test.state, TEST_NAMES[test.kind] || test.kind, test.text)));
}

export function findings(report) {
    const items = report.findings.map(finding => element(
        "li", stateClass(finding.level), stateIcon(finding.level),
        element("div", "",
                element("h3", "", finding.found),
                element("p", "muted", element("b", "", stateName(finding.level)), finding.why,
                        " ", element("code", "", `[${finding.check}]`)),
                finding.remedy && remedy(finding.remedy, finding.node))));
    items.push(...report.unknown.map(text => element(
        "li", "unknown", stateIcon("unknown"), element("p", "", `Cannot check: ${text}`))));
    return items.length ? element("ul", "", ...items) : element("p", "muted", "No findings.");
}

/** Return the incidents of `mailha why`, the latest first. */
export function timeline(incidents) {
    if (!incidents.length)
        return [element("p", "muted", "No incident is recorded.")];
    const items = incidents.map(incident).reverse();
    const earlier = items.splice(LATEST);
    return [element("ol", "", ...items), earlier.length && element(
        "details", "", element("summary", "", `${earlier.length} earlier`),
        element("ol", "", ...earlier))];
}

function incident({ begin, text, causes, away, left }) {
    const remarks = new Set(causes.map(cause => cause.more).filter(Boolean));
    return element(
        "li", away.length ? "outage" : "",
        element("time", "muted", DATE.format(1000 * begin)),
        element("p", "", text),
        ...[...remarks].map(remark => element("p", "muted", remark)),
        ...left.flatMap(task => [element("p", "", element("b", "", "Left to do: "), task.text),
                                 task.command && remedy(task.command)]));
}
