// SPDX-License-Identifier: GPL-2.0-or-later
// Follows Cockpit's choice of light or dark. It runs before the first paint, so nothing flashes.
"use strict";

{
    const systemIsDark = window.matchMedia("(prefers-color-scheme: dark)");
    const applyTheme = () => {
        const style = localStorage.getItem("shell:style") || "auto";
        document.documentElement.classList.toggle(
            "dark", style === "dark" || (style === "auto" && systemIsDark.matches));
    };
    window.addEventListener("storage", applyTheme);
    systemIsDark.addEventListener("change", applyTheme);
    applyTheme();
}
