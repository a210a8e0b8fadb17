// SPDX-License-Identifier: GPL-2.0-or-later
// node search.js SITE QUERY...: run the search of a built site without a browser.
// Prints the links of each query's results as JSON, the best one first.
"use strict";
const fs = require("fs");
const vm = require("vm");

const [site, ...queries] = process.argv.slice(2);
const page = vm.createContext({
  SPHINX_HIGHLIGHT_ENABLED: false,
  _ready: () => {},
  document: { getElementById: () => null },
});
const load = (file) => fs.readFileSync(`${site}/${file}`, "utf8");

vm.runInContext(load("_static/language_data.js"), page);
// The search ends with a call of _displayNextItem(), which shows the last result first.
const display = "const _displayNextItem =";
const tools = load("_static/searchtools.js").replace(display, "var _displayNextItem =");
vm.runInContext(tools, page);
vm.runInContext(load("searchindex.js"), page);

const links = {};
for (const query of queries) {
  page._displayNextItem = (results) => {
    links[query] = results.reverse().map(([name, _title, anchor]) => name + anchor);
  };
  vm.runInContext(`Search.query(${JSON.stringify(query)})`, page);
}
console.log(JSON.stringify(links));
