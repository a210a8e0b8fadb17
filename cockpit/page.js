// SPDX-License-Identifier: GPL-2.0-or-later
// Runs mailha and shows its output. The page evaluates nothing itself and changes nothing.

import { diagram } from "./diagram.js";
import { ago, element, icon, show, stateClass, stateIcon } from "./elements.js";
import { findings, parts, probe, timeline } from "./lists.js";

/** Seconds after which a report is marked as old, although no call has failed. */
const OLD = 45;

/** A title, advice and an icon for the problems that Cockpit reports. */
const PROBLEMS = new Map([
    ["access-denied", [
        "Administrative access is required",
        "Click “Limited access” at the top of the window to turn it on. Your account must be " +
        "allowed to use sudo.", "lock"]],
    ["not-found", [
        "mailha is not installed on this machine",
        "Install the package mailha, or log in to a node of the cluster.", "node"]],
]);

const now = () => Date.now() / 1000;

/** A command that prints a JSON document. It never runs twice at the same time. */
class Command {
    /** interval: seconds between two calls. timeout: seconds for one call. */
    constructor(argv, interval, timeout, onResult) {
        Object.assign(this, { argv, interval, timeout, onResult });
        this.output = null; // the last document
        this.received = 0; // when it arrived, by the browser's clock
        this.error = null; // why the last call failed: { problem, message }
        this.due = 0;
        this.isRunning = false;
    }

    async runIfDue() {
        if (this.isRunning || now() < this.due)
            return;
        this.isRunning = true;
        this.due = Infinity;
        try {
            this.output = await this.call();
            this.received = now();
            this.error = null;
        } catch (error) {
            this.error = error;
            if (PROBLEMS.has(error.problem))
                this.output = null;
        }
        // A refresh that was requested during the call is still due.
        this.due = Math.min(this.due, now() + this.interval);
        this.isRunning = false;
        this.onResult();
    }

    async call() {
        const process = cockpit.spawn(this.argv, { superuser: "require", err: "message" });
        const timer = setTimeout(() => process.close("timeout"), 1000 * this.timeout);
        // The command prints a document with any exit code; the code only repeats the state.
        const [text, failure] = await new Promise(resolve => process.then(
            text => resolve([text, null]), (failure, text) => resolve([text, failure])));
        clearTimeout(timer);
        if (failure?.problem === "timeout")
            throw new Error(`'${this.argv.join(" ")}' did not finish within ${this.timeout} s`);
        let output;
        try {
            output = JSON.parse(text);
        } catch {
            throw failure || new Error(`'${this.argv.join(" ")}' printed no JSON document`);
        }
        if (output.error)
            throw new Error(output.error);
        return output;
    }
}

const status = new Command(["mailha", "status", "--json"], 10, 60, showStatus);
const why = new Command(["mailha", "why", "--since", "7d", "--json"], 600, 300, showIncidents);

/** The states and roles at the last report. After a change there may be a new incident. */
let situation = "";

function showStatus() {
    const report = status.output;
    document.querySelector("main").hidden = !report;
    if (report) {
        // A node on which no cluster runs reports only findings.
        document.querySelector("main").classList.toggle("no-cluster", !report.nodes.length);
        show("diagram", ...diagram(report));
        show("parts", parts(report));
        show("probe", probe(report.flow));
        show("findings", findings(report));
        const next = JSON.stringify([report.state, report.nodes.map(node => node.role)]);
        if (next !== situation)
            why.due = 0;
        situation = next;
    }
    showHeader();
}

function showIncidents() {
    show("incidents",
         why.error && element("p", "line", stateIcon("unknown"), element(
             "span", "", `The incidents cannot be read: ${why.error.message}`,
             why.output && " This list may be out of date.")),
         ...why.output ? timeline(why.output.incidents) : []);
}

/** Show the summary and all that depends on the time. */
function showHeader() {
    const { output: report, error } = status;
    const age = now() - status.received;
    const isOld = Boolean(report && (error || age > OLD));
    document.body.classList.toggle("old", isOld);
    document.querySelector("header").className = report && !isOld ? stateClass(report.state) : "";
    if (!report) {
        show("summary", "Mail cluster");
        show("age", !error && "Reading the status…");
        show("problem", error && emptyState(error));
        return;
    }
    show("summary", stateIcon(isOld ? "unknown" : report.state),
         element("span", "", isOld ? "The present state is unknown." : report.summary));
    show("age", `Reported by ${report.node} ${ago(age)}`, isOld && `: ${report.summary}`);
    show("problem", isOld && element(
        "p", "line banner warning", stateIcon("warning"),
        element("span", "", element("b", "", "This page shows old data. "),
                error ? `The last call failed: ${error.message}` : "Waiting for a new report.")));
}

function emptyState(error) {
    const [title, advice, iconName] = PROBLEMS.get(error.problem) || [
        "The status cannot be read", error.message, "node"];
    return element("div", "empty", icon(iconName), element("h2", "", title),
                   element("p", "", advice));
}

function tick() {
    if (cockpit.hidden)
        return;
    status.runIfDue();
    if (status.output?.nodes.length)
        why.runIfDue();
    showHeader();
}

function refresh() {
    status.due = why.due = 0;
    tick();
}

show("incidents", element("p", "muted", "Reading the incidents…"));
document.getElementById("refresh").addEventListener("click", refresh);
cockpit.addEventListener("visibilitychange", tick);
// This object changes when administrative access is turned on or off.
cockpit.dbus(null, { bus: "internal" }).proxy("cockpit.Superuser", "/superuser")
    .addEventListener("changed", refresh);
setInterval(tick, 1000);
tick();
